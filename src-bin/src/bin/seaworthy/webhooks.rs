//! Sends the requests of webhooks, with the machine's CA certificates and proxy variables.

use base::sync::lock;
use reqwest::{Client, RequestBuilder, Url, redirect};
use rt::net::BoxFuture;
use server::webhooks::{Payload, Sender};
use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::sync::Mutex;

#[derive(Default)]
pub(crate) struct HttpSender {
    /// By scheme. Each is built on first use, because loading CA certificates takes time.
    clients: Mutex<BTreeMap<String, Client>>,
}

impl Sender for HttpSender {
    fn post(&self, url: &str, payload: Payload) -> BoxFuture<'static, Result<u16, String>> {
        let request = self.request(url, payload);
        Box::pin(async move {
            let response = request?.send().await.map_err(|error| explain(&error))?;
            Ok(response.status().as_u16())
        })
    }
}

impl HttpSender {
    fn request(&self, url: &str, payload: Payload) -> Result<RequestBuilder, String> {
        let url = Url::parse(url).map_err(|error| format!("its URL is not valid: {error}"))?;
        let client = self.client(url.scheme())?;
        // Some servers refuse an empty POST without a length.
        let mut request = client
            .post(url)
            .header("content-length", payload.body.len());
        for (name, value) in payload.headers {
            request = request.header(name, value);
        }
        Ok(request.body(payload.body))
    }

    fn client(&self, scheme: &str) -> Result<Client, String> {
        let mut clients = lock(&self.clients);
        if let Some(client) = clients.get(scheme) {
            return Ok(client.clone());
        }
        tls::install_crypto_provider();
        // Requests are rare, and an idle connection may be dead by the next one.
        let mut builder = Client::builder()
            .pool_max_idle_per_host(0)
            .redirect(redirect::Policy::none())
            .user_agent("seaworthy");
        if scheme == "http" {
            // It must also work on a machine without CA certificates.
            builder = builder.tls_certs_only(Vec::<reqwest::Certificate>::new());
        }
        let client = builder
            .build()
            .map_err(|_| "cannot use HTTPS: install ca-certificates")?;
        clients.insert(scheme.to_owned(), client.clone());
        Ok(client)
    }
}

/// The root cause. The messages of reqwest and of certificate errors would name the host.
fn explain(error: &reqwest::Error) -> String {
    let mut cause: &(dyn Error + 'static) = error;
    while let Some(inner) = inner_cause(cause) {
        cause = inner;
    }
    if let Some(rustls::Error::InvalidCertificate(_)) = cause.downcast_ref::<rustls::Error>() {
        "the receiver's certificate is untrusted, expired or for another name".to_owned()
    } else if cause.is::<reqwest::Error>() {
        "the request failed".to_owned()
    } else {
        format!("the request failed: {cause}")
    }
}

/// The `source` of an [`io::Error`] skips the error that it wraps.
fn inner_cause<'a>(error: &'a (dyn Error + 'static)) -> Option<&'a (dyn Error + 'static)> {
    match error.downcast_ref::<io::Error>() {
        Some(error) => error.get_ref().map(|inner| inner as &(dyn Error + 'static)),
        None => error.source(),
    }
}
