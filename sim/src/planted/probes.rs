//! Bugs in how a manager reads its connection attempts to workers.

use rt::net::{BoxFuture, Listener, NetDriver};
use rt::{Net, Stream};
use std::io::{self, ErrorKind};
use std::time::Duration;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ProbeBug {
    RefusalIsSilence,
    SilenceIsRefusal,
}

pub(super) struct FaultyProbes(pub(super) Net, pub(super) ProbeBug);

impl NetDriver for FaultyProbes {
    fn listen(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn Listener>>> {
        let (inner, address) = (self.0.clone(), address.to_owned());
        Box::pin(async move { inner.listen(&address).await })
    }

    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Stream>> {
        let (inner, bug, address) = (self.0.clone(), self.1, address.to_owned());
        Box::pin(async move {
            let attempt = inner.connect(&address);
            match bug {
                _ if !address.ends_with(":8201") => attempt.await,
                ProbeBug::RefusalIsSilence => attempt.await.map_err(|_| ErrorKind::TimedOut.into()),
                ProbeBug::SilenceIsRefusal => {
                    let result = madsim::time::timeout(Duration::from_millis(300), attempt).await;
                    result.unwrap_or_else(|_| Err(ErrorKind::ConnectionRefused.into()))
                }
            }
        })
    }
}
