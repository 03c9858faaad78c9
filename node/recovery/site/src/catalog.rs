//! Follows services and secrets. They have no history: the standby compares a list of their
//! versions, and reads those that have changed.

use crate::Context;
use crate::peer::{Peer, conflict};
use api_types::Call;
use api_types::operations::{ReadSiteCatalog, ReadSiteObjects};
use api_types::site::{
    OBJECTS_MAX, SECRET_PREFIX, SERVICE_PREFIX, SiteCatalogRequest, SiteObjectsRequest, SiteSecret,
};
use base::error::Error;
use base::feature_level::V0_3;
use cluster_types::backup::{PRIMARY_KEYS_SECRET, STORAGE_KEYS_SECRET};
use secrets::seal::SealContext;
use service::Spec;
use state::ControlCommand;
use state::cluster::{BackupChange, SiteChange};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Default)]
pub(crate) struct Catalog {
    /// Digest of `listed`.
    digest: Option<u64>,
    /// The primary's last list.
    listed: BTreeMap<String, u64>,
    /// Objects that may differ from the primary's. Secrets come before the services that use them.
    pending: BTreeSet<String>,
}

impl Catalog {
    /// Applies some changes. True if the standby has all that were made before this call.
    pub(crate) async fn follow(
        &mut self,
        context: &Context,
        peer: &mut Peer<'_>,
    ) -> Result<bool, Error> {
        self.list(context, peer).await?;
        let names: Vec<String> = self.pending.iter().take(OBJECTS_MAX).cloned().collect();
        let public_key = match names.first() {
            None => return Ok(true),
            Some(first) if first.starts_with(SECRET_PREFIX) => {
                Some(context.handle.vault()?.pair().await?.public())
            }
            Some(_) => None,
        };
        let request = SiteObjectsRequest { names, public_key };
        let mut answer = peer
            .call(Call::<ReadSiteObjects>::new().body(&request))
            .await?;
        peer.check_primary(&answer.source)?;
        let mut refused = Ok(());
        for object in &request.names {
            let (exists, followed) = match (
                object.strip_prefix(SERVICE_PREFIX),
                object.strip_prefix(SECRET_PREFIX),
            ) {
                (Some(name), _) => {
                    let spec = answer.services.remove(name);
                    (spec.is_some(), follow_service(context, name, spec).await)
                }
                (_, Some(name)) => {
                    let secret = answer.secrets.remove(name);
                    (secret.is_some(), follow_secret(context, name, secret).await)
                }
                _ => {
                    let message = format!("this version cannot follow {object}: upgrade it");
                    (true, Err(conflict(message)))
                }
            };
            match followed {
                // It was created after the list. If it is removed before the next one, the digest
                // does not change. So it stays pending.
                Ok(()) if exists && !self.listed.contains_key(object) => {}
                Ok(()) => drop(self.pending.remove(object)),
                Err(error) if error.outcome_unknown || error.retryable => return Err(error),
                Err(error) => refused = Err(error),
            }
        }
        refused.map(|()| self.pending.is_empty())
    }

    async fn list(&mut self, context: &Context, peer: &mut Peer<'_>) -> Result<(), Error> {
        let request = SiteCatalogRequest {
            digest: self.digest,
        };
        let answer = peer
            .call(Call::<ReadSiteCatalog>::new().body(&request))
            .await?;
        peer.check_primary(&answer.source)?;
        observe_backups(context, answer.has_backup_schedule).await;
        if let Some(id) = answer.storage_key {
            // A failure must not hold up the copy. The next list tries again.
            copy_storage_keys(context, peer, id).await.ok();
        }
        let Some(listed) = answer.objects else {
            return Ok(());
        };
        let cluster = context.handle.cluster();
        let services = cluster
            .fleet
            .view
            .services
            .values()
            .filter(|service| !service.removing);
        let services =
            services.map(|service| format!("{SERVICE_PREFIX}{}", service.current.spec.name));
        let secrets = cluster
            .fleet
            .secrets
            .keys()
            .filter(|name| !cluster_types::is_internal_secret(name));
        let own = services.chain(secrets.map(|name| format!("{SECRET_PREFIX}{name}")));
        self.pending
            .extend(own.filter(|name| !listed.contains_key(name)));
        let changed = listed
            .iter()
            .filter(|(name, stamp)| self.listed.get(*name) != Some(stamp));
        self.pending.extend(changed.map(|(name, _)| name.clone()));
        (self.listed, self.digest) = (listed, Some(answer.digest));
        Ok(())
    }
}

/// A failure must not hold up the copy. The next list tries again.
async fn observe_backups(context: &Context, has_schedule: bool) {
    let handle = &context.handle;
    // A follower never takes over.
    let has_schedule = has_schedule && !context.site.is_follower;
    if handle.cluster().backup_status.primary_has_schedule != has_schedule {
        let command = ControlCommand::from(BackupChange::ObservePrimary { has_schedule });
        handle.command(&command, None).await.ok();
    }
}

/// Copies the keys of the primary's backups, of which `id` is the newest.
async fn copy_storage_keys(context: &Context, peer: &mut Peer<'_>, id: u64) -> Result<(), Error> {
    let handle = &context.handle;
    let is_current = handle.cluster().backup.primary_storage_key == Some(id);
    if is_current || context.site.is_follower || handle.status().feature_level < V0_3 {
        return Ok(());
    }

    let (name, pair) = (STORAGE_KEYS_SECRET, handle.vault()?.pair().await?);
    let request = SiteObjectsRequest {
        names: vec![format!("{SECRET_PREFIX}{name}")],
        public_key: Some(pair.public()),
    };
    let call = Call::<ReadSiteObjects>::new().body(&request);
    let mut response = peer.call(call).await?;
    peer.check_primary(&response.source)?;

    let value = response.secrets.remove(name).and_then(|secret| {
        let version = secret.version;
        pair.open(&secret.sealed?, SealContext::Site { name, version })
    });
    let value = value.filter(|value| value.len() <= secrets::VALUE_BYTES_MAX);
    let value =
        value.ok_or_else(|| conflict("cannot decrypt the primary's storage keys".to_owned()))?;

    let keys = handle.seal_secret(PRIMARY_KEYS_SECRET, 1, &value).await?;
    let command = ControlCommand::from(BackupChange::CopyPrimaryKeys { id, keys });
    handle.command(&command, None).await.map(drop)
}

async fn follow_service(context: &Context, name: &str, spec: Option<Spec>) -> Result<(), Error> {
    let cluster = context.handle.cluster();
    let own = cluster
        .fleet
        .service(name)
        .filter(|service| !service.removing);
    let own = own.map(|service| &*service.current.spec);
    if own == spec.as_ref() {
        return Ok(());
    }
    // No update makes these changes: it is a new service of the same name.
    let is_other = |spec: &service::Spec, own: &service::Spec| {
        spec.mode != own.mode
            || spec.schedule.is_some() != own.schedule.is_some()
            || spec.restarts < own.restarts
    };
    if own.is_some_and(|own| spec.as_ref().is_none_or(|spec| is_other(spec, own))) {
        context
            .commit(SiteChange::RemoveService(name.to_owned()))
            .await?;
    }
    match spec {
        Some(spec) => context.commit(SiteChange::PutService(Box::new(spec))).await,
        None => Ok(()),
    }
}

async fn follow_secret(
    context: &Context,
    name: &str,
    secret: Option<SiteSecret>,
) -> Result<(), Error> {
    service::check::secret_name(name).map_err(conflict)?;
    let handle = &context.handle;
    let Some(SiteSecret {
        version,
        sealed,
        stack,
        ..
    }) = secret
    else {
        return context
            .commit(SiteChange::RemoveSecret(name.to_owned()))
            .await;
    };
    // If the primary has lost the value, this site may have the last copy.
    let Some(sealed) = sealed else { return Ok(()) };
    let pair = handle.vault()?.pair().await?;
    let value = pair.open(&sealed, SealContext::Site { name, version });
    let value = value.filter(|value| value.len() <= secrets::VALUE_BYTES_MAX);
    let value =
        value.ok_or_else(|| conflict(format!("cannot decrypt secret {name} of the primary")))?;
    let cluster = handle.cluster();
    let has_same_owner = cluster
        .fleet
        .secrets
        .get(name)
        .is_some_and(|own| own.stack == stack);
    let own = handle.open_secret(&cluster, name).await?;
    if has_same_owner && own.is_some_and(|own| own.0 == version && own.1 == value) {
        return Ok(());
    }
    let data = handle.seal_secret(name, version, &value).await?;
    let name = name.to_owned();
    context
        .commit(SiteChange::PutSecret {
            name,
            version,
            data,
            stack,
        })
        .await
}
