//! `service traffic reset`.

use crate::{CommandOutput, Error};
use api_types::Call;
use api_types::operations::{ResetBreakers, ResetServiceBreakers};
use api_types::params::SERVICE;
use clap::Args;
use client::remote::Remote;

#[derive(Clone, Debug, Args)]
#[group(id = "services", required = true, multiple = false)]
pub struct Reset {
    /// Name of the service
    pub name: Option<String>,
    /// Reset all services
    #[arg(long)]
    pub all: bool,
}

pub(crate) async fn run(options: Reset, remote: &Remote) -> Result<CommandOutput, Error> {
    let json = match &options.name {
        Some(name) => {
            let call = Call::<ResetServiceBreakers>::new().with(&SERVICE, name);
            remote.send(call).await?
        }
        None => remote.send(Call::<ResetBreakers>::new()).await?,
    };
    let whose = options.name.as_deref().unwrap_or("all services");
    let text = format!(
        "breakers of {whose} reset: open ones let a few requests through, and close if these \
         succeed\n"
    );
    Ok(CommandOutput::new(json, text))
}
