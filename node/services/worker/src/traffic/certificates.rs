//! Decrypts the certificates of routes for the proxy. Only their sealed form is on the disk.

use base::types::WorkerId;
use proxy::{Certificate, Table};
use secrets::seal::{KeyPair, SealContext};
use std::collections::BTreeMap;
use std::sync::Arc;
use worker_protocol::ServiceEndpoints;
use worker_protocol::assignment::SealedSecret;

pub(crate) struct Certificates {
    pair: Arc<KeyPair>,
    /// The last usable certificate of each secret, and what it was made from.
    known: BTreeMap<String, (SealedSecret, Certificate)>,
}

impl Certificates {
    pub(crate) fn new(pair: Arc<KeyPair>) -> Self {
        let known = BTreeMap::new();
        Certificates { pair, known }
    }

    /// Adds the certificates of `services` to a table. If a new version is not usable, the last one
    /// stays, and the table has the problem.
    pub(crate) fn fill<'a>(
        &mut self,
        table: &mut Table,
        worker: WorkerId,
        services: impl Iterator<Item = &'a ServiceEndpoints>,
    ) {
        let mut wanted = BTreeMap::new();
        for service in services {
            for route in &service.routes {
                let Some(name) = route.secret() else { continue };
                let given = service.certificates.get(&*name);
                // Managers say why they have not got a certificate yet.
                if given.is_some() || !route.is_acme() {
                    wanted.entry(name.into_owned()).or_insert(given);
                }
            }
        }
        self.known.retain(|name, _| wanted.contains_key(name));
        for (name, given) in wanted {
            if let Err(why) = self.open(worker, &name, given) {
                table.problems.insert(format!(
                    "cannot use secret {name} as the certificate of a route: {why}"
                ));
            }
        }
        for (name, (_, certificate)) in &self.known {
            table.certificates.insert(name.clone(), certificate.clone());
        }
    }

    fn open(
        &mut self,
        worker: WorkerId,
        name: &str,
        given: Option<&SealedSecret>,
    ) -> Result<(), String> {
        let given = given.ok_or("it does not exist; create it with `seaworthy secret create`")?;
        if self
            .known
            .get(name)
            .is_some_and(|(known, _)| known == given)
        {
            return Ok(());
        }
        let about = SealContext::Delivery {
            worker: worker.0,
            name,
            version: given.version,
        };
        let pem = given
            .sealed
            .as_ref()
            .and_then(|sealed| self.pair.open(sealed, about));
        let pem = pem.ok_or(
            given
                .reason
                .as_deref()
                .unwrap_or("waiting for managers to send it"),
        )?;
        self.known
            .insert(name.to_owned(), (given.clone(), Certificate::parse(&pem)?));
        Ok(())
    }
}
