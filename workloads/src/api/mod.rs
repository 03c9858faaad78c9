//! Requests for every operation of the HTTP API, by callers with varied credentials.
//!
//! Requests are drawn from [`api_types::operations`], so a new row is simulated without new code.
//! They change only objects whose names begin with `api`.
//!
//! Reading order: `history` is what a run records. `generator` draws requests from `values`, and
//! `client` sends them. Pure checkers judge the history: `contract` compares each response with its
//! row, `permissions` with the caller's `grants`, and `objects` and `lists` with the `log`.

mod client;
mod contract;
mod generator;
mod grants;
mod history;
mod lists;
mod log;
mod objects;
mod permissions;
#[cfg(test)]
mod tests;
mod values;

pub use client::{Clients, Target};
pub use history::History;

use scenarios::{Failure, failure};

/// Operations that are never generated, with the reason.
pub const HTTP_EXCUSED: &[(&str, &str)] = &[];

pub fn http_operations() -> Vec<&'static str> {
    Vec::from_iter(api_types::operations::ROUTES.iter().map(|route| route.name))
}

/// Returns the first violation.
pub fn check(history: &History) -> Result<(), Failure> {
    let (log, mut schemas) = (log::Log::new(history), contract::schemas());
    for exchange in &history.exchanges {
        contract::check(exchange, &mut schemas)
            .map_err(|why| failure!("api_contract: {why}: {exchange}"))?;
        permissions::check(exchange, &log)
            .map_err(|why| failure!(Permissions, "api_permissions: {why}: {exchange}"))?;
        if log.is_complete() {
            let checked =
                objects::check(exchange, &log).and_then(|()| lists::check(exchange, &log));
            checked.map_err(|why| failure!("api_objects: {why}: {exchange}"))?;
        }
    }
    objects::check_causes(&log).map_err(|why| failure!("api_objects: {why}"))
}
