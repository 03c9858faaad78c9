//! Routes that reset the breakers of services.

use crate::server::reply::Reply;
use crate::server::request::ApiRequest;
use crate::workers::nodes::commit_command;
use api_types::header::WriteHeader;
use api_types::params::SERVICE;
use base::error::Error;
use fleet::Command;

pub(crate) async fn reset(call: ApiRequest) -> Result<Reply<WriteHeader>, Error> {
    let name = Some(call.required(&SERVICE));
    commit_command(&call, Command::BreakersReset { name }).await
}

pub(crate) async fn reset_all(call: ApiRequest) -> Result<Reply<WriteHeader>, Error> {
    commit_command(&call, Command::BreakersReset { name: None }).await
}
