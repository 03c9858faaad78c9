//! Planted bugs of certificates and rights.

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

pub(super) static ACCESS_BUGS: [Bug; 9] = [
    Bug {
        name: "required-only-warns",
        description: "the mode `required` logs requests without rights, but allows them",
        injected_how: "access: the mode is set to `warn`",
        injection: Injection::Access(AccessBug::RequiredIsWarn),
        scenarios: &["lost-identity"],
        checkers: &[Checker::Strangers],
        crash_mode: None,
    },
    Bug {
        name: "rejoin-without-token",
        description: "a manager that lost its disk gets its place back without a token",
        injected_how: "access: the mode is set to `off`",
        injection: Injection::Access(AccessBug::RequiredIsOff),
        scenarios: &["lost-identity"],
        checkers: &[Checker::Admission],
        crash_mode: None,
    },
    Bug {
        name: "warn-refuses",
        description: "the mode `warn` already refuses workers without a certificate",
        injected_how: "access: the mode `warn` is replaced by `required` at once",
        injection: Injection::Access(AccessBug::WarnIsRequired),
        scenarios: &["require-auth"],
        checkers: &[Checker::Certificates],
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
        name: "delete-expired-certificate",
        description: "a worker that starts discards its expired certificate",
        injected_how: "files: the expired certificate of a stopped worker is removed",
        injection: Injection::Access(AccessBug::DeletesExpired),
        scenarios: &["off-for-a-year"],
        checkers: &[Checker::Certificates],
        crash_mode: None,
    },
    Bug {
        name: "expiry-ends-tasks",
        description: "a worker ends its tasks when its certificate has expired",
        injected_how: "machine: the tasks end when the worker's clock passes the expiry",
        injection: Injection::Access(AccessBug::ExpiryEndsTasks),
        scenarios: &["clock-past-expiry"],
        checkers: &[Checker::NoRestarts],
        crash_mode: None,
    },
    Bug {
        name: "retire-authority-early",
        description: "a rotation does not wait for nodes that are cut off",
        injected_how: "access: the replaced authority is retired at once",
        injection: Injection::Access(AccessBug::EarlyRetirement),
        scenarios: &["rotate-keys"],
        checkers: &[Checker::Certificates],
        crash_mode: None,
    },
    Bug {
        name: "worker-is-manager",
        description: "the role in a certificate is not checked",
        injected_how: "access: the thief gets the certificate of a manager",
        injection: Injection::Access(AccessBug::WorkerIsManager),
        scenarios: &["stolen-certificate"],
        checkers: &[Checker::StolenCertificate],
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
