//! Exit codes that scripts may rely on, and the error behind each.

use base::error;
use base::error::Code;
use std::fmt;

/// The exit codes, as `seaworthy help` documents them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exit {
    Ok,
    /// Any failure without its own code.
    Failed,
    /// The command line, or a file named on it, is invalid; nothing was sent.
    Usage,
    /// No such key, lease, member, ...
    NotFound,
    /// A precondition failed; nothing changed.
    Condition,
    /// No endpoint responds, or the cluster has no leader or is overloaded; nothing changed.
    Unavailable,
    /// The response was lost: the write may or may not have been applied.
    Unknown,
    /// A check found a problem: an unhealthy cluster, an invalid configuration, a damaged log.
    CheckFailed,
    /// The exit code of the program that `service exec` has run.
    Program(u8),
}

impl Exit {
    pub fn code(self) -> u8 {
        match self {
            Exit::Ok => 0,
            Exit::Failed => 1,
            Exit::Usage => 2,
            Exit::NotFound => 3,
            Exit::Condition => 4,
            Exit::Unavailable => 5,
            Exit::Unknown => 6,
            Exit::CheckFailed => 7,
            Exit::Program(code) => code,
        }
    }
}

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

    /// The exit code of this error.
    pub fn exit(&self) -> Exit {
        match self {
            Error::Usage { .. } => Exit::Usage,
            Error::Local { .. } | Error::Partition { .. } => Exit::Failed,
            // A closed pipe is not a failure: the reader had enough.
            Error::OutputClosed => Exit::Ok,
            Error::Remote(error) if error.outcome_unknown => Exit::Unknown,
            Error::Remote(error) => exit_of(error.code),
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

fn exit_of(code: Code) -> Exit {
    match code {
        Code::NotFound | Code::LeaseNotFound => Exit::NotFound,
        Code::PreconditionFailed | Code::Conflict | Code::SessionStale => Exit::Condition,
        Code::InvalidArgument | Code::TooLarge => Exit::Usage,
        _ if code.is_retryable() => Exit::Unavailable,
        _ => Exit::Failed,
    }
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

    #[test]
    fn every_error_code_has_an_exit_code() {
        let exit = |code| Error::from(error::Error::new(code, "x")).exit();
        assert_eq!(exit(Code::NotFound), Exit::NotFound);
        assert_eq!(exit(Code::PreconditionFailed), Exit::Condition);
        assert_eq!(exit(Code::NoLeader), Exit::Unavailable);
        assert_eq!(exit(Code::ReadOnly), Exit::Unavailable);
        assert_eq!(exit(Code::InvalidArgument), Exit::Usage);
        assert_eq!(exit(Code::Internal), Exit::Failed);
        for code in Code::ALL {
            assert_ne!(exit(code), Exit::Ok);
            let unknown = Error::from(error::Error::new(code, "x").with_unknown_outcome());
            assert_eq!(unknown.exit(), Exit::Unknown);
        }
    }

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
