//! Routes that reset the breakers of services.

use crate::server::request::ApiRequest;
use api_types::header::WriteHeader;
use api_types::params::SERVICE;
use base::error::Error;
use fleet::Command;

pub(crate) async fn reset(call: ApiRequest) -> Result<WriteHeader, Error> {
    let name = Some(call.required(&SERVICE));
    call.commit(Command::BreakersReset { name }).await
}

pub(crate) async fn reset_all(call: ApiRequest) -> Result<WriteHeader, Error> {
    call.commit(Command::BreakersReset { name: None }).await
}
