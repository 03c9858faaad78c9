//! Commands about the orders for certificates of routes.

use crate::Fleet;
use crate::acme::HostStatus;
use crate::records::Key;
use base::error::Refusal;
use base::records::{CommandResult, EntryContext, Refused, refuse};
use base::types::Term;

impl Fleet {
    pub(super) fn set_acme_account(
        &mut self,
        term: Term,
        thumbprint: &str,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        check_term(term, at)?;
        self.acme.thumbprint = Some(thumbprint.to_owned());
        self.mark_dirty(Key::AcmeAccount);
        Ok(CommandResult::Nothing)
    }

    pub(super) fn set_acme_host(
        &mut self,
        term: Term,
        host: &str,
        status: Option<&HostStatus>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        check_term(term, at)?;
        self.mark_dirty(Key::AcmeHost(host.to_owned()));
        let Some(status) = status else {
            self.acme.hosts.remove(host);
            return Ok(CommandResult::Nothing);
        };
        let old = self.acme.hosts.get(host).cloned().unwrap_or_default();
        self.acme.hosts.insert(host.to_owned(), status.clone());
        let (kind, message) = match &status.error {
            Some(error) if old.error != status.error => (
                "certificate.failed",
                format!("cannot get a certificate for {host}: {error}"),
            ),
            None if status.expires_ms > old.expires_ms => (
                "certificate.ready",
                format!("certificate for {host} is ready"),
            ),
            _ => return Ok(CommandResult::Nothing),
        };
        let services = self.view.services.values();
        let users = services.filter(|service| service.current.spec.acme_hosts().contains(host));
        for id in Vec::from_iter(users.map(|service| service.id)) {
            self.emit(kind, id, message.clone(), at);
        }
        Ok(CommandResult::Nothing)
    }
}

/// A former leader must learn that its attempt was not counted, or it would go on to order.
fn check_term(term: Term, at: EntryContext) -> Result<(), Refused> {
    if term != at.term {
        return refuse(Refusal::Conflict, "the leader has changed");
    }
    Ok(())
}
