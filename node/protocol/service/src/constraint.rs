//! Placement constraints: `node.labels.zone == north`, `node.name != w3`, `node.platform ==
//! linux/amd64`.
//!
//! A worker without the label satisfies `!=` but not `==`. As in Swarm, values match in any case.

use std::collections::BTreeMap;
use std::fmt;

/// Has the value `manager` on a worker whose machine also runs a manager.
pub const ROLE_LABEL: &str = "seaworthy.role";

/// A parsed constraint.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Constraint {
    subject: Subject,
    equal: bool,
    value: String,
}

/// The property that a constraint compares.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Subject {
    Name,
    Platform,
    Os,
    Arch,
    Role,
    Label(String),
}

impl Constraint {
    /// Whether no worker can meet both.
    pub fn contradicts(&self, other: &Constraint) -> bool {
        self.subject == other.subject
            && if self.value == other.value {
                self.equal != other.equal
            } else {
                self.equal && other.equal
            }
    }

    /// Parses a constraint. The error says what is expected.
    pub fn parse(text: &str) -> Result<Self, String> {
        let (subject, equal, value) = match (text.split_once("!="), text.split_once("==")) {
            (Some((subject, value)), None) => (subject, false, value),
            (None, Some((subject, value))) => (subject, true, value),
            (Some(_), Some(_)) => {
                return Err(format!(
                    "constraint `{text}` has both == and !=: use one of them"
                ));
            }
            (None, None) => {
                return Err(format!(
                    "constraint `{text}` has no == or !=: write it like `node.labels.zone == north`"
                ));
            }
        };
        let value = value.trim();
        if value.is_empty() || value.contains(char::is_whitespace) {
            return Err(format!(
                "constraint `{text}` needs one value without spaces"
            ));
        }
        let subject = Subject::parse(subject.trim(), text)?;
        let lower = value.to_ascii_lowercase();
        let value = match (&subject, lower.as_str()) {
            // Swarm has the kernel's names.
            (Subject::Arch, "x86_64") => "amd64",
            (Subject::Arch, "aarch64") => "arm64",
            (Subject::Role, "manager" | "worker") | (Subject::Os | Subject::Arch, _) => &lower,
            (Subject::Role, _) => {
                return Err(format!(
                    "constraint `{text}` needs the value manager or worker"
                ));
            }
            _ => value,
        };
        Ok(Constraint {
            subject,
            equal,
            value: value.to_owned(),
        })
    }

    pub fn is_about_platform(&self) -> bool {
        matches!(
            self.subject,
            Subject::Platform | Subject::Os | Subject::Arch
        )
    }

    /// Whether a worker with this name, platform and these labels satisfies the constraint.
    pub fn holds(&self, name: &str, platform: &str, labels: &BTreeMap<String, String>) -> bool {
        let found = match &self.subject {
            Subject::Name => Some(name),
            Subject::Platform => Some(platform),
            Subject::Os => platform.split('/').next(),
            Subject::Arch => platform.split('/').nth(1),
            Subject::Role => match labels.get(ROLE_LABEL) {
                Some(role) if role == "manager" => Some("manager"),
                _ => Some("worker"),
            },
            Subject::Label(key) => labels.get(key).map(String::as_str),
        };
        found.is_some_and(|found| found.eq_ignore_ascii_case(&self.value)) == self.equal
    }
}

impl Subject {
    fn parse(subject: &str, text: &str) -> Result<Self, String> {
        match subject.strip_prefix("node.labels.") {
            Some(key) if !key.is_empty() && !key.contains(char::is_whitespace) => {
                Ok(Subject::Label(key.to_owned()))
            }
            Some(_) => Err(format!(
                "constraint `{text}` has no label name after node.labels"
            )),
            None if subject == "node.name" || subject == "node.hostname" => Ok(Subject::Name),
            None if subject == "node.platform" => Ok(Subject::Platform),
            None if subject == "node.platform.os" => Ok(Subject::Os),
            None if subject == "node.platform.arch" => Ok(Subject::Arch),
            None if subject == "node.role" => Ok(Subject::Role),
            None => Err(format!(
                "constraint `{text}` has the unknown property `{subject}`: use node.name, node.role, node.platform, node.platform.os, node.platform.arch or node.labels.KEY"
            )),
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.subject {
            Subject::Name => out.write_str("node.name")?,
            Subject::Platform => out.write_str("node.platform")?,
            Subject::Os => out.write_str("node.platform.os")?,
            Subject::Arch => out.write_str("node.platform.arch")?,
            Subject::Role => out.write_str("node.role")?,
            Subject::Label(key) => write!(out, "node.labels.{key}")?,
        }
        let sign = if self.equal { "==" } else { "!=" };
        write!(out, " {sign} {}", self.value)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn constraints_match_name_platform_and_labels() {
        for (rule, holds) in [
            ("node.labels.zone == north", true),
            ("node.labels.zone==south", false),
            ("node.labels.zone != south", true),
            ("node.labels.rack != a", true),
            ("node.labels.rack == a", false),
            ("node.name == w1", true),
            ("node.name != w1", false),
            ("node.hostname == W1", true),
            ("node.role == manager", false),
            ("node.role == worker", true),
            ("node.platform.os == linux", true),
            ("node.platform.arch == x86_64", true),
            ("node.platform.arch == aarch64", false),
            ("node.platform == linux/amd64", true),
        ] {
            let constraint = Constraint::parse(rule).unwrap();
            let labels = [("zone".to_owned(), "north".to_owned())].into();
            let found = constraint.holds("w1", "linux/amd64", &labels);
            assert_eq!(found, holds, "{constraint}");
            assert_eq!(Constraint::parse(&constraint.to_string()), Ok(constraint));
        }
    }

    #[test]
    fn invalid_constraints_are_explained() {
        for (rule, expected) in [
            ("node.labels.zone = north", "no == or !="),
            ("node.labels. == north", "no label name"),
            ("node.zone == north", "use node.name"),
            ("node.name == ", "one value"),
            ("node.name == a b", "one value"),
            ("node.name == a != b", "both"),
            ("", "no == or !="),
        ] {
            let error = Constraint::parse(rule).unwrap_err();
            assert!(error.contains(expected), "{rule}: {error}");
        }
    }
}
