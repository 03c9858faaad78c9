//! Why a command of an operator has failed.

use base::error;
use std::fmt;

/// Why a command failed.
#[derive(Clone, Debug, PartialEq)]
pub enum Error {
    /// An error of the cluster, or no endpoint could be reached.
    Remote(error::Error),
    /// The command line, or a file named on it, is invalid.
    Usage { message: String, hint: String },
    /// An error on this machine.
    Local { message: String, hint: String },
    /// A backup cannot get a partition from the cluster.
    Partition { message: String, hint: String },
    /// The output was closed (`| head`).
    OutputClosed,
}

impl Error {
    /// An invalid command line.
    pub fn usage(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Error::Usage {
            message: message.into(),
            hint: hint.into(),
        }
    }

    /// An error on this machine.
    pub fn local(message: impl Into<String>, hint: impl Into<String>) -> Self {
        Error::Local {
            message: message.into(),
            hint: hint.into(),
        }
    }

    /// What has failed, without the hint.
    pub fn message(&self) -> &str {
        match self {
            Error::Remote(error) => &error.message,
            Error::Usage { message, .. }
            | Error::Local { message, .. }
            | Error::Partition { message, .. } => message,
            Error::OutputClosed => "the output was closed",
        }
    }

    pub fn json(&self) -> serde_json::Value {
        match self {
            Error::Remote(error) => serde_json::json!({ "error": error }),
            Error::Usage { message, hint } => local_json("invalid_argument", message, hint),
            Error::Local { message, hint } | Error::Partition { message, hint } => {
                local_json("local", message, hint)
            }
            Error::OutputClosed => local_json("local", "the output was closed", ""),
        }
    }
}

/// The JSON of an error that did not come from the cluster.
fn local_json(code: &str, message: &str, hint: &str) -> serde_json::Value {
    serde_json::json!({ "error": { "code": code, "message": message, "hint": hint } })
}

impl fmt::Display for Error {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (message, hint) = match self {
            Error::Remote(error) => (&error.message, error.hint.as_deref().unwrap_or("")),
            Error::Usage { message, hint }
            | Error::Local { message, hint }
            | Error::Partition { message, hint } => (message, &**hint),
            Error::OutputClosed => return out.write_str("error: the output was closed"),
        };
        write!(out, "error: {message}")?;
        if let Error::Remote(error) = self
            && error.outcome_unknown
        {
            write!(
                out,
                "\n  outcome unknown: the write may or may not have been applied; read the data before you retry"
            )?;
        }
        if !hint.is_empty() {
            write!(out, "\n  {hint}")?;
        }
        Ok(())
    }
}

impl std::error::Error for Error {}

impl From<error::Error> for Error {
    fn from(error: error::Error) -> Self {
        Error::Remote(error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::error::Code;

    #[test]
    fn unknown_outcome_has_a_hint() {
        let error =
            Error::from(error::Error::new(Code::Timeout, "no answer").with_unknown_outcome());
        assert_eq!(
            error.to_string(),
            "error: no answer\n  outcome unknown: the write may or may not have been applied; read the data before you retry"
        );
    }
}
