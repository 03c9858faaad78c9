//! In a project directory, a service can be called as in the Compose file: `web` for `shop-web`.

use crate::services::args::Service;
use crate::services::show;
use crate::{Context, Error};
use base::error::Code;
use client::remote::Remote;
use compose::project::{Project, Stack};

/// Replaces each short name in `verb` by the full one. Refuses one that is also the full name of
/// another service.
pub(super) async fn expand(
    verb: &mut Service,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    if let Service::Logs(options) = verb
        && options.name.is_empty()
    {
        let hint = "name a service or a stack";
        let missing = || Error::usage("this directory has no valid Compose file", hint);
        options.name = read_stack(context).ok_or_else(missing)?.name;
        options.is_stack = true;
        return Ok(());
    }

    let arguments = arguments_with_names(verb);
    if arguments.is_empty() {
        return Ok(());
    }

    let keys = read_stack(context).unwrap_or_default().keys;
    for argument in arguments {
        let Some((full, short)) = keys.iter().find(|(_, short)| names(argument, short)) else {
            continue;
        };
        match show(short, remote).await {
            Ok(other) if !keys.contains_key(&other.name) && show(full, remote).await.is_ok() => {
                let message =
                    format!("{short} is a service, and in this directory also short for {full}");
                let hint = format!("write {full}, or run the command in another directory");
                return Err(Error::usage(message, hint));
            }
            Ok(_) => {}
            // The key of a stack may not ask for other services.
            Err(Error::Remote(error)) if matches!(error.code, Code::NotFound | Code::Forbidden) => {
                argument.replace_range(..short.len(), full);
            }
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn arguments_with_names(verb: &mut Service) -> Vec<&mut String> {
    match verb {
        Service::Inspect { name }
        | Service::Rollback { name, .. }
        | Service::Restart { name, .. }
        | Service::Rebalance { name, .. }
        | Service::Pause { name }
        | Service::Continue { name } => vec![name],
        Service::Ps { name, .. } => name.iter_mut().collect(),
        Service::Exec(options) => vec![&mut options.name],
        Service::Run(options) => vec![&mut options.name],
        Service::PortForward(options) => vec![&mut options.name],
        Service::Cp(options) => {
            let paths = [&mut options.source, &mut options.destination];
            let is_remote = |path: &&mut String| super::copy::in_container(path).is_some();
            paths.into_iter().filter(is_remote).collect()
        }
        Service::Logs(options) => vec![&mut options.name],
        Service::Explain(options) => vec![&mut options.name],
        Service::Update(options) => vec![&mut options.name],
        Service::Scale(options) => options.what.iter_mut().collect(),
        Service::Rm { names, .. } => names.iter_mut().collect(),
        Service::Create(_)
        | Service::Apply(_)
        | Service::Ls
        | Service::Traffic(_)
        | Service::Plan(_)
        | Service::Convert { .. } => Vec::new(),
    }
}

/// Whether `argument` is `NAME`, `NAME.SLOT` or `NAME=REPLICAS`, perhaps with `:PATH`.
fn names(argument: &str, name: &str) -> bool {
    let argument = argument.split_once(':').map_or(argument, |(name, _)| name);
    match argument.strip_prefix(name) {
        Some("") => true,
        Some(rest) => rest
            .strip_prefix(['.', '='])
            .is_some_and(|number| number.parse::<u64>().is_ok()),
        None => false,
    }
}

/// The stack of the directory's Compose file. None if it has no valid one.
fn read_stack(context: &Context) -> Option<Stack> {
    let mut project = Project {
        is_stack: true,
        is_outline: true,
        ..context.project(true)
    };
    let files = compose::default_files(&project);
    let (first, overrides) = files.split_first()?;
    project.overrides = overrides;

    let text = String::from_utf8(context.read(first).ok()?).ok()?;
    compose::read_in(first, &text, &project).ok()?.stack
}

#[cfg(test)]
mod tests {
    use super::names;

    #[test]
    fn a_name_may_have_a_slot_or_a_number_of_replicas() {
        for argument in ["web", "web.2", "web=3", "web.2:/etc"] {
            assert!(names(argument, "web"), "{argument}");
        }
        for argument in ["web2", "web.api", "web-admin", "shop-web", "3"] {
            assert!(!names(argument, "web"), "{argument}");
        }
    }
}
