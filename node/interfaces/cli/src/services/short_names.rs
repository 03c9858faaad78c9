//! In a project directory, a service can be called as in the Compose file: `web` for `shop-web`.

use crate::services::args::Service;
use crate::services::show;
use crate::{Context, Error};
use base::error::Code;
use client::remote::Remote;
use compose::project::Project;
use std::collections::BTreeMap;

/// Replaces each short name in `verb` by the full one. A service that really has the name wins, so
/// a command never means another service because of the directory.
pub(super) async fn expand(
    verb: &mut Service,
    remote: &Remote,
    context: &Context,
) -> Result<(), Error> {
    let arguments = arguments_with_names(verb);
    if arguments.is_empty() {
        return Ok(());
    }

    let full_names = read_full_names(context).unwrap_or_default();
    for argument in arguments {
        let Some((short, full)) = full_names.iter().find(|(short, _)| names(argument, short))
        else {
            continue;
        };
        match show(short, remote).await {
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

/// The full name of each service in the directory's Compose file. None if it has no valid one.
fn read_full_names(context: &Context) -> Option<BTreeMap<String, String>> {
    let mut project = Project {
        is_stack: true,
        is_outline: true,
        ..context.project(true)
    };
    let files = compose::default_files(&project);
    let (first, overrides) = files.split_first()?;
    project.overrides = overrides;

    let text = String::from_utf8(context.read(first).ok()?).ok()?;
    let stack = compose::read_in(first, &text, &project).ok()?.stack?;
    let pairs = stack.keys.into_iter();
    Some(pairs.map(|(full, short)| (short, full)).collect())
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
