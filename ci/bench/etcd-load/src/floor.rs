//! The floor: a server that stores nothing and responds at once.
//!
//! Like a manager, it uses `h2`, `prost` and a task per request. So its cost is the part of a
//! request that no change to replication or storage can remove.

use crate::channel::{Error, WINDOW_BYTES, read_body, unvectored};
use crate::wire::*;
use bytes::Bytes;
use h2::RecvStream;
use h2::server::{Builder, SendResponse};
use http::{HeaderMap, HeaderValue, Request, Response, header};
use tokio::net::{TcpListener, TcpStream};

/// Serves puts, transactions of puts, and gets, which all find a value of `value_bytes`.
pub(crate) async fn serve(listener: TcpListener, value_bytes: usize) -> std::io::Result<()> {
    let value = Bytes::from(vec![0; value_bytes]);
    loop {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        tokio::spawn(connection(socket, value.clone()));
    }
}

async fn connection(socket: TcpStream, value: Bytes) -> Result<(), Error> {
    let mut connection = Builder::new()
        .initial_connection_window_size(WINDOW_BYTES)
        .handshake::<_, Bytes>(unvectored(socket))
        .await?;
    while let Some(call) = connection.accept().await {
        let (request, sender) = call?;
        tokio::spawn(respond(request, sender, value.clone()));
    }
    Ok(())
}

/// An error resets the stream.
async fn respond(
    mut request: Request<RecvStream>,
    mut sender: SendResponse<Bytes>,
    value: Bytes,
) -> Result<(), Error> {
    let body = read_body(request.body_mut()).await?;
    let message = response(request.uri().path(), &body, value).ok_or(Error::Malformed)?;
    let (mut head, mut trailers) = (Response::new(()), HeaderMap::new());
    let grpc = HeaderValue::from_static("application/grpc");
    head.headers_mut().insert(header::CONTENT_TYPE, grpc);
    trailers.insert("grpc-status", HeaderValue::from_static("0"));
    let mut stream = sender.send_response(head, false)?;
    stream.send_data(message, false)?;
    Ok(stream.send_trailers(trailers)?)
}

fn response(path: &str, body: &Bytes, value: Bytes) -> Option<Bytes> {
    match path.strip_prefix("/etcdserverpb.KV/")? {
        "Put" => {
            unframe::<PutRequest>(body)?;
            let header = Some(Header {
                member_id: 1,
                revision: 1,
            });
            Some(frame(&PutResponse { header }))
        }
        "Range" => {
            unframe::<RangeRequest>(body)?;
            let kvs = vec![KeyValue { value }];
            Some(frame(&RangeResponse { kvs, count: 1 }))
        }
        "Txn" => {
            let responses = vec![ResponseOp::default(); unframe::<TxnRequest>(body)?.success.len()];
            Some(frame(&TxnResponse { responses }))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Options;
    use crate::client::{Client, Data};
    use clap::Parser;

    #[tokio::test]
    async fn clients_accept_its_responses() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        tokio::spawn(serve(listener, 256));
        for flag in ["--op=put", "--op=get", "--batch=3"] {
            let data = Data::new(&Options::parse_from(["etcd-load", "--endpoints=a:1", flag]));
            let mut client = Client::connect(&endpoint, data).await.unwrap();
            assert_eq!(client.call(1).await, Ok(()), "{flag}");
        }
    }
}
