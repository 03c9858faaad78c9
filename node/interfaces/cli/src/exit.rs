//! Exit codes that scripts may rely on.

use base::error::Code;
use client::remote::Error;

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
    /// A check found a problem: an unhealthy cluster, an invalid configuration, a corrupt log.
    CheckFailed,
    /// The exit code of the program that `service exec` has run.
    Program(u8),
}

impl Exit {
    /// The exit code of a failed command.
    pub fn of(error: &Error) -> Exit {
        match error {
            Error::Usage { .. } => Exit::Usage,
            Error::Local { .. } | Error::Partition { .. } => Exit::Failed,
            // A closed pipe is not a failure: the reader had enough.
            Error::OutputClosed => Exit::Ok,
            Error::Remote(error) if error.outcome_unknown => Exit::Unknown,
            Error::Remote(error) => exit_of(error.code),
        }
    }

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

fn exit_of(code: Code) -> Exit {
    match code {
        Code::NotFound | Code::LeaseNotFound => Exit::NotFound,
        Code::PreconditionFailed | Code::Conflict | Code::SessionStale => Exit::Condition,
        Code::InvalidArgument | Code::TooLarge => Exit::Usage,
        _ if code.is_retryable() => Exit::Unavailable,
        _ => Exit::Failed,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base::error;

    #[test]
    fn every_error_code_has_an_exit_code() {
        let exit = |code| Exit::of(&error::Error::new(code, "x").into());
        assert_eq!(exit(Code::NotFound), Exit::NotFound);
        assert_eq!(exit(Code::PreconditionFailed), Exit::Condition);
        assert_eq!(exit(Code::NoLeader), Exit::Unavailable);
        assert_eq!(exit(Code::ReadOnly), Exit::Unavailable);
        assert_eq!(exit(Code::InvalidArgument), Exit::Usage);
        assert_eq!(exit(Code::Internal), Exit::Failed);
        for &code in <Code as strum::VariantArray>::VARIANTS {
            assert_ne!(exit(code), Exit::Ok);
            let unknown = Error::from(error::Error::new(code, "x").with_unknown_outcome());
            assert_eq!(Exit::of(&unknown), Exit::Unknown);
        }
    }
}
