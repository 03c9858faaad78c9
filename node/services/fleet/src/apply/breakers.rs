//! The reset of breakers. It is a counter in each service, so a worker that is cut off at that
//! moment still gets it.

use super::events::EventSubject;
use crate::Fleet;
use base::records::{CommandResult, EntryContext, Refused};
use base::types::ServiceId;

impl Fleet {
    pub(super) fn reset_breakers(
        &mut self,
        name: Option<&str>,
        at: EntryContext,
    ) -> Result<CommandResult, Refused> {
        let (ids, about, whose) = match name {
            Some(name) => {
                let id = self.present_service(name)?.id;
                (vec![id], id.into(), format!("service {name}"))
            }
            None => {
                let all = "all services".to_owned();
                (self.services_with_breakers(), EventSubject::default(), all)
            }
        };
        for id in ids {
            self.with_service(id, |service| service.breaker_resets += 1);
        }
        let message = format!("breakers of {whose} reset by an operator");
        self.emit("service.breakers_reset", about, message, at);
        Ok(CommandResult::Nothing)
    }

    fn services_with_breakers(&self) -> Vec<ServiceId> {
        let services = self.view.services.values().filter(|service| {
            let traffic = &service.current.spec.traffic;
            traffic.breaker.is_some() || traffic.outliers.is_some()
        });
        services.map(|service| service.id).collect()
    }
}
