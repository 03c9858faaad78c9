//! Routes with which a site reads its peer. They change nothing. Each response contains everything
//! that was acknowledged before its request.

use crate::server::request::{ApiRequest, invalid};
use api_types::site::{
    OBJECTS_MAX, SECRET_PREFIX, SERVICE_PREFIX, SiteCatalogAnswer, SiteCatalogRequest,
    SiteFeedAnswer, SiteKeysRequest, SiteLeasesRequest, SiteObjectsAnswer, SiteObjectsRequest,
    SiteSecret, SiteSource,
};
use api_types::text::from_text;
use base::error::{Code, Error};
use base::types::Consistency;
use base::view::record_hash;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_types::backup::STORAGE_KEYS_SECRET;
use fleet::Fleet;
use kv::site::{Cursor, Feed, FeedQuery};
use manager_api::Handle;
use secrets::{PublicKey, Sealed};
use state::ClusterState;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

const BATCH_BYTES_MAX: u64 = 1 << 20;
const WAIT_MAX: Duration = Duration::from_secs(1);

pub(crate) async fn state(call: ApiRequest) -> Result<SiteSource, Error> {
    Ok(current(&call.api.handle).await?.1)
}

pub(crate) async fn keys(call: ApiRequest, body: SiteKeysRequest) -> Result<SiteFeedAnswer, Error> {
    let handle = &call.api.handle;
    let copied_key = from_text("copied_key", None, body.copied_key_base64)?;
    let mut status = handle.subscribe_status();
    let changed = async {
        status
            .wait_for(|status| status.revision.0 > body.revision)
            .await
            .is_ok()
    };
    let wait = Duration::from_millis(body.wait_ms).min(WAIT_MAX);
    call.api.clock.timeout(wait, changed).await.ok();
    let from = Cursor {
        revision: body.revision,
        held_events: body.held_events,
        is_copying: copied_key.is_some(),
        copied_key: copied_key.unwrap_or_default(),
    };
    let bytes_max = body.bytes_max.min(BATCH_BYTES_MAX) as usize;
    let (source, mut feed) = read_feed(handle, FeedQuery::Keys { from, bytes_max }).await?;
    if body.counts_backlog {
        let after = (!feed.batch.from.is_copying).then_some(feed.batch.revision);
        feed.backlog_bytes = if after == Some(feed.revision) {
            Some(0)
        } else {
            handle
                .site_feed(FeedQuery::Backlog { after })
                .await?
                .backlog_bytes
        };
    }
    feed_reply(source, &feed)
}

pub(crate) async fn leases(
    call: ApiRequest,
    body: SiteLeasesRequest,
) -> Result<SiteFeedAnswer, Error> {
    let query = FeedQuery::Leases { from: body.from };
    let (source, mut feed) = read_feed(&call.api.handle, query).await?;
    if feed.leases_digest == body.digest {
        feed.leases.clear();
    }
    feed_reply(source, &feed)
}

pub(crate) async fn catalog(
    call: ApiRequest,
    body: SiteCatalogRequest,
) -> Result<SiteCatalogAnswer, Error> {
    let (cluster, source) = current(&call.api.handle).await?;
    let digest = stamps(&cluster.fleet).fold(0u64, |sum, (_, name, stamp)| {
        sum.wrapping_add(record_hash(name.as_bytes(), &stamp.to_le_bytes()))
    });
    let named =
        stamps(&cluster.fleet).map(|(prefix, name, stamp)| (format!("{prefix}{name}"), stamp));
    let objects = (body.digest != Some(digest)).then(|| named.collect());
    Ok(SiteCatalogAnswer {
        source,
        digest,
        objects,
        storage_key: cluster.backup.storage_key.map(|key| key.id),
        has_backup_schedule: cluster.backup_status.schedule.is_some(),
    })
}

/// Kind and name of each object, and a number that changes with it.
fn stamps(fleet: &Fleet) -> impl Iterator<Item = (&'static str, &str, u64)> {
    let services = fleet
        .view
        .services
        .values()
        .filter(|service| !service.removing && service.current.spec.one_off.is_none());
    let services = services.map(|service| {
        let stamp = record_hash(
            &service.id.0.to_le_bytes(),
            &service.current.version.to_le_bytes(),
        );
        (SERVICE_PREFIX, service.current.spec.name.as_str(), stamp)
    });
    let secrets = fleet
        .secrets
        .iter()
        .filter(|(name, _)| !cluster_types::is_internal_secret(name));
    services.chain(secrets.filter_map(|(name, secret)| {
        let (version, data) = secret.versions.last_key_value()?;
        // A ciphertext starts with its random nonce.
        let start = &data.sealed.as_str().as_bytes()[..data.sealed.len().min(32)];
        Some((
            SECRET_PREFIX,
            name.as_str(),
            record_hash(&version.to_le_bytes(), start),
        ))
    }))
}

pub(crate) async fn objects(
    call: ApiRequest,
    body: SiteObjectsRequest,
) -> Result<SiteObjectsAnswer, Error> {
    if body.names.len() > OBJECTS_MAX {
        return Err(invalid(format!(
            "`names` has more than {OBJECTS_MAX} items"
        )));
    }
    let handle = &call.api.handle;
    let (cluster, source) = current(handle).await?;
    let (mut services, mut secrets) = (BTreeMap::new(), BTreeMap::new());
    for name in &body.names {
        if let Some(name) = name.strip_prefix(SERVICE_PREFIX) {
            let service = cluster
                .fleet
                .service(name)
                .filter(|service| !service.removing);
            services
                .extend(service.map(|service| (name.to_owned(), (*service.current.spec).clone())));
            continue;
        }
        let Some(name) = name.strip_prefix(SECRET_PREFIX) else {
            return Err(invalid("a name must start with `service/` or `secret/`"));
        };
        if let Some(secret) = cluster
            .fleet
            .secrets
            .get(name)
            .filter(|_| !cluster_types::is_internal_secret(name) || name == STORAGE_KEYS_SECRET)
        {
            let secret = SiteSecret {
                version: secret.newest(),
                updated_ms: secret.updated_ms,
                stack: secret.stack.clone(),
                sealed: match body.public_key {
                    Some(key) => seal(handle, &cluster, name, key).await?,
                    None => None,
                },
            };
            secrets.insert(name.to_owned(), secret);
        }
    }
    Ok(SiteObjectsAnswer {
        source,
        services,
        secrets,
    })
}

async fn seal(
    handle: &Handle,
    cluster: &ClusterState,
    name: &str,
    key: PublicKey,
) -> Result<Option<Sealed>, Error> {
    if cluster.site.is_none() {
        let message = "this cluster is not paired with another site, so it does not export secrets";
        return Err(Error::new(Code::Conflict, message));
    }
    let Some((version, value)) = handle.open_secret(cluster, name).await? else {
        return Ok(None);
    };
    let sealed = handle.vault()?.seal_for_site(key, name, version, &value);
    sealed
        .map(Some)
        .ok_or_else(|| invalid("`public_key` is not a usable key"))
}

pub(crate) async fn current(handle: &Handle) -> Result<(Arc<ClusterState>, SiteSource), Error> {
    let now_ms = handle.clock().wall_ms();
    let (cluster, _) = handle.read_cluster(Consistency::Linearizable, None).await?;
    let synced_ms = match handle.not_primary() {
        None => Some(now_ms),
        Some(_) => cluster.site.as_ref().and_then(|site| site.synced_ms),
    };
    let source = SiteSource {
        synced_ms,
        cluster_id: handle.status().cluster_id,
        state: cluster.site.as_ref().map(|site| site.state),
        lease_ms: cluster.site.as_ref().and_then(|site| site.lease_ms),
        feature_level: handle.subscribe_status().borrow().feature_level,
    };
    Ok((cluster, source))
}

/// Reads the role first: if it is `yielding`, the feed has the site's last write.
async fn read_feed(handle: &Handle, query: FeedQuery) -> Result<(SiteSource, Feed), Error> {
    let (_, source) = current(handle).await?;
    Ok((source, handle.site_feed(query).await?))
}

fn feed_reply(source: SiteSource, feed: &Feed) -> Result<SiteFeedAnswer, Error> {
    let data_base64 = STANDARD.encode(feed.to_bytes());
    Ok(SiteFeedAnswer {
        source,
        data_base64,
    })
}
