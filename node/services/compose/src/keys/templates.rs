//! Finds Swarm's templates. Other text in double braces belongs to the program, as under Compose.

use super::Report;
use service::Spec;
use service::template::TEMPLATES;

/// Gives the templates of a service their one notation, and refuses those that have no value here.
pub(super) fn read(line: usize, path: &str, spec: &mut Spec, report: &mut Report) {
    let container = &mut *spec.container;
    for text in spec.env.values_mut().chain(&mut container.hostname) {
        let mut parts = Vec::from_iter(text.split("{{").map(str::to_owned));
        for part in &mut parts[1..] {
            let Some((inner, rest)) = part.split_once("}}") else {
                continue;
            };
            let inner = inner.trim();
            let template = ["{{", inner, "}}"].concat();
            let is_of_swarm = |word: &str| {
                [".Service.", ".Node.", ".Task."]
                    .iter()
                    .any(|object| word.starts_with(object))
            };
            if TEMPLATES.contains(&template.as_str()) && spec.image.is_some() {
                container.templates = true;
                *part = [inner, "}}", rest].concat();
            } else if inner.split([' ', '(']).any(is_of_swarm) {
                let why = format!(
                    "the template {template}: a container can use {}",
                    TEMPLATES.join(", ")
                );
                report.unsupported(line, path, &why);
            }
        }
        *text = parts.join("{{");
    }
}
