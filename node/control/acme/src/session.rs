//! The requests of one call to the CA, and its errors in plain words.

use base::sync::lock;
use bytes::Bytes;
use http::header::{DATE, HeaderName, RETRY_AFTER};
use http::{HeaderMap, Request, Response};
use http_body_util::Limited;
use instant_acme::{BodyWrapper, BytesResponse, Error, HttpClient, Problem};
use manager::acme::Failure;
use reqwest::{Body, Certificate, Client};
use rt::net::BoxFuture;
use std::sync::{Arc, Mutex};
use std::time::{Duration, UNIX_EPOCH};

const REQUEST_MAX: Duration = Duration::from_secs(20);
const RESPONSE_BYTES_MAX: usize = 256 << 10;

#[derive(Clone)]
pub(crate) struct Session {
    client: Client,
    /// The longest `Retry-After` of an error. The library does not pass it on.
    retry_after: Arc<Mutex<Duration>>,
}

impl Session {
    pub(crate) fn new(roots: Option<Vec<Certificate>>) -> Result<Self, Failure> {
        let mut builder = Client::builder()
            .https_only(true)
            .timeout(REQUEST_MAX)
            .user_agent("seaworthy");
        if let Some(roots) = roots {
            builder = builder.tls_certs_only(roots);
        }
        let client = builder.build().map_err(|error| {
            let cause = root_cause(&error);
            Failure::new(format!(
                "the leader cannot use HTTPS ({cause}): install ca-certificates"
            ))
        })?;
        Ok(Session {
            client,
            retry_after: Arc::default(),
        })
    }

    pub(crate) async fn time_ms(&self, directory: &str) -> Result<u64, Error> {
        let head = self
            .request(Request::get(directory).body(BodyWrapper::default())?)
            .await?
            .parts;
        if !head.status.is_success() {
            return Err(Error::Other(format!("status {}", head.status).into()));
        }
        let time = date(&head.headers, DATE).ok_or("the Date header")?;
        Ok(time.as_millis() as u64)
    }

    pub(crate) fn explain(&self, directory: &str, error: &Error) -> Failure {
        let message = match error {
            Error::Api(problem) => explain_problem(problem),
            Error::Timeout(_) => "timed out waiting for the CA".to_owned(),
            other => format!(
                "the leader cannot use the CA at {directory} ({}): check the leader's network, \
                 its clock and the `acme.*` settings",
                root_cause(other)
            ),
        };
        Failure {
            retry_after: *lock(&self.retry_after),
            ..Failure::new(message)
        }
    }
}

impl HttpClient for Session {
    fn request(
        &self,
        request: Request<BodyWrapper<Bytes>>,
    ) -> BoxFuture<'static, Result<BytesResponse, Error>> {
        let this = self.clone();
        Box::pin(async move {
            let failed = |error: reqwest::Error| Error::Other(error.into());
            let request = request.map(Body::wrap).try_into().map_err(failed)?;
            let mut response =
                Response::<Body>::from(this.client.execute(request).await.map_err(failed)?);
            let pause = retry_after(response.headers()).unwrap_or_default();
            if pause > REQUEST_MAX {
                // The library adds it to a time, which can overflow.
                response
                    .headers_mut()
                    .insert(RETRY_AFTER, REQUEST_MAX.as_secs().into());
            }
            if !response.status().is_success() {
                let mut longest = lock(&this.retry_after);
                *longest = pause.max(*longest);
            }
            Ok(response
                .map(|body| Limited::new(body, RESPONSE_BYTES_MAX))
                .into())
        })
    }
}

fn explain_problem(problem: &Problem) -> String {
    let kind = problem.r#type.as_deref().unwrap_or_default();
    let advice = match kind.trim_start_matches("urn:ietf:params:acme:error:") {
        "dns" => "the CA cannot resolve the hostname: point its DNS record at the workers",
        "connection" => {
            "the CA cannot reach port 80: point the hostname at the workers and open that port"
        }
        "unauthorized" | "incorrectResponse" => {
            "the CA got no valid challenge response on port 80: check that the hostname \
             resolves only to workers"
        }
        "rateLimited" => "the CA's rate limit was exceeded",
        "caa" => "a CAA record in DNS does not allow this CA",
        "rejectedIdentifier" => "the CA does not issue certificates for this hostname",
        "externalAccountRequired" => {
            "the CA requires external account binding, which is not supported: use another CA"
        }
        _ => "the CA rejected the request",
    };
    format!("{advice} ({})", problem.detail.as_deref().unwrap_or(kind))
}

fn retry_after(headers: &HeaderMap) -> Option<Duration> {
    match headers.get(RETRY_AFTER)?.to_str().ok()?.parse() {
        Ok(seconds) => Some(Duration::from_secs(seconds)),
        Err(_) => date(headers, RETRY_AFTER)?.checked_sub(date(headers, DATE)?),
    }
}

/// The time since the Unix epoch.
fn date(headers: &HeaderMap, name: HeaderName) -> Option<Duration> {
    let time = httpdate::parse_http_date(headers.get(name)?.to_str().ok()?).ok()?;
    time.duration_since(UNIX_EPOCH).ok()
}

fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
