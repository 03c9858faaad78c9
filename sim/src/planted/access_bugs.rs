//! Planted bugs of certificates and permissions.

use super::{Bug, Injection, PlantedBug};
use crate::access::AccessBug;
use scenarios::Checker;

impl PlantedBug {
    /// The bug, if it is an active one of access.
    pub(crate) fn of_access(self) -> Option<AccessBug> {
        match self.bug.injection {
            Injection::Access(bug) if self.is_active => Some(bug),
            _ => None,
        }
    }
}

pub(super) static ACCESS_BUGS: [Bug; 4] = [
    Bug {
        name: "required-only-warns",
        description: "the mode `required` logs requests without permissions, but allows them",
        injected_how: "access: the mode is set to `warn`",
        injection: Injection::Access(AccessBug::RequiredIsWarn),
        scenarios: &["lost-identity"],
        checkers: &[Checker::Strangers],
        crash_mode: None,
    },
    Bug {
        name: "permissions-unchecked",
        description: "requests succeed although their caller lacks the permission",
        injected_how: "access: the mode is set to `warn`",
        injection: Injection::Access(AccessBug::RequiredIsWarn),
        scenarios: &["machines"],
        checkers: &[Checker::Permissions],
        crash_mode: None,
    },
    Bug {
        name: "refuse-expired-certificate",
        description: "an expired certificate does not allow its own renewal",
        injected_how: "access: a worker's certificate is revoked when it expires",
        injection: Injection::Access(AccessBug::RefusesExpired),
        scenarios: &["certificates-expire"],
        checkers: &[Checker::Certificates],
        crash_mode: None,
    },
    Bug {
        name: "worker-is-any-worker",
        description: "the id in a worker's certificate is not checked",
        injected_how: "access: the thief gets the certificate of the worker that it claims to be",
        injection: Injection::Access(AccessBug::WorkerIsAnyWorker),
        scenarios: &["stolen-certificate"],
        checkers: &[Checker::StolenCertificate],
        crash_mode: None,
    },
];
