//! Builds HTTP requests.

use api_types::CallParts;
use base::error::{Code, Error};
use http::header::{AUTHORIZATION, CONTENT_TYPE, HOST};
use http::{HeaderValue, Request};
use rt::connection::Outgoing;

/// The request of a call to `endpoint`, `host:port`.
pub fn build(
    endpoint: &str,
    call: CallParts,
    api_key: Option<&str>,
) -> Result<Request<Outgoing>, Error> {
    let mut request = Request::builder()
        .method(call.route.method.clone())
        .uri(call.target)
        .header(HOST, endpoint);
    for (name, value) in call.headers {
        request = request.header(name, &*value);
    }
    if call.route.request.is_json() {
        request = request.header(CONTENT_TYPE, HeaderValue::from_static("application/json"));
    }
    if let Some(key) = api_key {
        let mut value = HeaderValue::from_str(&format!("Bearer {key}"))
            .map_err(|_| Error::new(Code::InvalidArgument, "the API key is not plain text"))?;
        value.set_sensitive(true);
        request = request.header(AUTHORIZATION, value);
    }
    let request = request.body(Outgoing::new(call.body));
    request.map_err(|error| Error::new(Code::InvalidArgument, error.to_string()))
}
