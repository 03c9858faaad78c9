//! The key `build`. Only `apply` builds, with a builder of its own machine.

use super::{Defined, Report, field, local, value};
use crate::project::Build;
use crate::yaml::{Node, Value};
use service::Spec;
use std::collections::BTreeMap;

/// Reads `build` of `service`, after its other keys.
pub(super) fn read(
    path: &str,
    service: &Node,
    defined: &Defined<'_>,
    spec: &mut Spec,
    report: &mut Report,
) {
    let Some(node) = field(service, "build") else {
        return;
    };
    let path = format!("{path}.build");
    let text = |name: &str| {
        field(service, name)
            .and_then(Node::text)
            .filter(|text| !text.is_empty())
    };
    let may_pull = spec.image.is_some() && !matches!(text("pull_policy"), Some("build" | "never"));
    if report.stack.is_none() {
        let why = "only `seaworthy apply` builds images";
        if may_pull {
            return report.note(node.line, &path, why);
        }
        return report.unsupported(node.line, &path, why);
    }
    let context = field(node, "context").unwrap_or(node);
    let mut build = Build {
        context: location(context.text().unwrap_or("."), context.line, report),
        platform: text("platform").map(str::to_owned),
        may_pull,
        ..Build::default()
    };
    if node.text().is_none() {
        for (key, node, path) in report.fields(&path, node) {
            if key.name == "secrets" {
                build.secrets = secrets(&path, node, defined, report);
            } else if !option(&key.name, &path, node, &mut build, report) {
                let why = "build the image yourself, and use `seaworthy image push`";
                if may_pull {
                    build.unsupported = Some(path);
                } else {
                    report.unsupported(key.line, &path, why);
                }
            }
        }
    }
    if build.inline_dockerfile.is_some() && field(node, "dockerfile").is_some() {
        report.error(
            node.line,
            &path,
            "use either `dockerfile` or `dockerfile_inline`",
        );
    }
    // Compose gives the image this name too, and other services may refer to it.
    spec.image.get_or_insert_with(|| spec.name.clone());
    if let Some(stack) = &mut report.stack {
        stack.builds.insert(spec.name.clone(), build);
    }
}

/// Converts one key. Returns false if it is not supported.
fn option(key: &str, path: &str, node: &Node, build: &mut Build, report: &mut Report) -> bool {
    let flag = key.replace('_', "-");
    let mut add = |flag: &str, value: &str| build.options.push(format!("--{flag}={value}"));
    match key {
        _ if key.starts_with("x-") || node.is_null() || node.text() == Some("") => {}
        "context" => drop(report.text(path, node)),
        "dockerfile" => {
            let file = report.text(path, node);
            if file.starts_with('/') || is_url(&build.context) {
                add("file", &file);
            } else {
                add("file", &format!("{}/{file}", build.context));
            }
        }
        "dockerfile_inline" => build.inline_dockerfile = Some(report.text(path, node)),
        "target" | "network" | "shm_size" => add(&flag, &report.text(path, node)),
        "no_cache" | "pull" => {
            if report.switch(path, node) {
                add(&flag, "true");
            }
        }
        "args" => {
            let mut args = BTreeMap::new();
            value::environment(path, node, &mut args, report);
            for (name, value) in args {
                add("build-arg", &format!("{name}={value}"));
            }
        }
        "labels" => {
            for (name, value) in value::pairs(path, node, report) {
                add("label", &format!("{name}={value}"));
            }
        }
        "additional_contexts" => {
            for (name, value) in value::pairs(path, node, report) {
                if value.starts_with("service:") {
                    return false;
                }
                add(
                    "build-context",
                    &format!("{name}={}", location(&value, node.line, report)),
                );
            }
        }
        "ssh" | "extra_hosts" if matches!(node.value, Value::Map(_)) => return false,
        "cache_from" | "cache_to" | "ssh" | "tags" | "extra_hosts" => {
            for item in report.items(path, node) {
                let text = report.text(path, item);
                match key {
                    "tags" => add("tag", &text),
                    "extra_hosts" => add("add-host", &text.replace('=', ":")),
                    _ => add(&flag, &text),
                }
            }
        }
        "platforms" => report.note(node.line, path, "only the workers' platform is built"),
        _ => return false,
    }
    true
}

fn secrets(
    path: &str,
    node: &Node,
    defined: &Defined<'_>,
    report: &mut Report,
) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for item in report.list(path, node) {
        let source = report.text(path, field(item, "source").unwrap_or(item));
        let id = field(item, "target")
            .and_then(Node::text)
            .unwrap_or(&source);
        if let Some(name) = defined.secrets.get(&source) {
            found.insert(id.to_owned(), name.clone());
        } else {
            report.error(
                item.line,
                path,
                &format!("{source} is not defined under `secrets`"),
            );
        }
    }
    found
}

fn location(text: &str, line: usize, report: &Report) -> String {
    if is_url(text) {
        return text.to_owned();
    }
    local::resolve(&local::rebased(text, line, report), report)
}

fn is_url(text: &str) -> bool {
    text.contains("://") || text.starts_with("git@")
}

#[cfg(test)]
mod tests {
    use crate::keys::stack_tests::stack;

    #[test]
    fn an_override_adds_to_the_short_form_and_paths_begin_at_the_file() {
        let over = "services: {a: {build: {dockerfile: D, target: t, args: [SHELL, NO, A=b]}}}";
        let file = stack("services: {a: {build: app}}", &[("over.yaml", over)]).unwrap();
        let builds = file.stack.unwrap().builds;
        let build = &builds["my-shop-a"];
        assert_eq!(
            (build.context.as_str(), build.may_pull),
            ("My_Shop/app", false)
        );
        let expected = "--file=My_Shop/app/D --target=t --build-arg=A=b --build-arg=SHELL=shell";
        assert_eq!(build.options.join(" "), expected);
    }

    #[test]
    fn a_named_image_may_be_pulled_unless_the_policy_is_to_build() {
        for (policy, may_pull) in [("missing", true), ("build", false)] {
            let text = format!("services: {{a: {{build: ., image: b, pull_policy: {policy}}}}}");
            let builds = stack(&text, &[]).unwrap().stack.unwrap().builds;
            assert_eq!(builds["my-shop-a"].may_pull, may_pull);
        }
    }
}
