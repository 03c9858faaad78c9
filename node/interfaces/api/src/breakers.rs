//! Routes that reset the breakers of services.

use super::nodes::commit_command;
use super::reply::Reply;
use super::request::ApiRequest;
use api_types::header::WriteHeader;
use api_types::params::SERVICE;
use base::error::Error;
use fleet::Command;

pub(super) async fn reset(call: ApiRequest) -> Result<Reply<WriteHeader>, Error> {
    let name = Some(call.required(&SERVICE));
    commit_command(&call, Command::BreakersReset { name }).await
}

pub(super) async fn reset_all(call: ApiRequest) -> Result<Reply<WriteHeader>, Error> {
    commit_command(&call, Command::BreakersReset { name: None }).await
}
