//! Routes with which a site reads the followed topics of its peer. Each response contains
//! everything that was acknowledged before its request. The other site may reach only some
//! managers, so a manager passes requests on to the leaders of partitions.

use crate::server::request::{ApiRequest, invalid};
use crate::sites::feed::current;
use crate::topics::leaders::ask;
use crate::topics::streams::{broker, manager, reason};
use api_types::Call;
use api_types::operations::{ReadSiteOffsets, ReadSiteRecords};
use api_types::site::{SiteRole, SiteSource};
use api_types::site_topics::{
    SiteOffsetsAnswer, SiteOffsetsRequest, SitePartition, SiteRecords, SiteRecordsAnswer,
    SiteRecordsRequest, SiteTopic, SiteTopicsAnswer, SiteTopicsInfo,
};
use base::error::{Code, Error, Leader};
use base::types::{GroupId, NodeId};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use cluster_types::site::Site;
use kafka::Broker;
use kafka::broker::SiteFeed;
use std::collections::BTreeMap;
use std::time::Duration;
use stream::cut::Cut;
use telemetry::ReplicationLag;
use topics::PARTITIONS_MAX;

const RECORDS_BYTES_MAX: u64 = 4 << 20;
/// Records may come from remote storage.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(30);

pub(crate) fn info(site: &Site, time_ms: u64) -> Option<SiteTopicsInfo> {
    let topics = &site.topics;
    let follows = site.state.role.follows();
    (!topics.patterns.is_empty()).then(|| SiteTopicsInfo {
        patterns: topics.patterns.clone(),
        time_ms,
        copies: follows.then(|| topics.copies.clone()),
        takeover: topics
            .takeover
            .clone()
            .filter(|_| site.state.role.is_active()),
        problem: topics.problem.clone(),
    })
}

/// The lag of each topic, for the metrics. Only a standby has copies.
pub(crate) fn lags(site: Option<&Site>, now_ms: u64) -> BTreeMap<String, ReplicationLag> {
    let copies = site.iter().flat_map(|site| &site.topics.copies.topics);
    let lags = copies.map(|(name, copy)| {
        let lag = ReplicationLag {
            records: copy.lag_records,
            bytes: copy.lag_bytes,
            age_ms: copy.synced_ms.map(|ms| now_ms.saturating_sub(ms)),
        };
        (name.clone(), lag)
    });
    lags.collect()
}

pub(crate) async fn list(call: ApiRequest) -> Result<SiteTopicsAnswer, Error> {
    let (cluster, source) = current(&call.api.handle).await?;
    let shared = cluster.site.as_ref().map(|site| site.topics.clone());
    let shared = shared.unwrap_or_default();
    let partition = |group: &GroupId| {
        let leader = cluster
            .streams
            .partitions
            .get(group)
            .map(|partition| partition.leader);
        SitePartition {
            group: *group,
            leader: leader.unwrap_or_default(),
        }
    };
    let topics = cluster.followed_topics().map(|(name, topic)| {
        let topic = SiteTopic {
            id: topic.id,
            origin: shared.origin(source.cluster_id, name, topic.id),
            replicas: topic.replicas,
            settings: topic.settings.clone(),
            partitions: topic.partitions.iter().map(partition).collect(),
        };
        (name.clone(), topic)
    });
    Ok(SiteTopicsAnswer {
        source,
        topics: topics.collect(),
        patterns: shared.patterns,
        counters: cluster.streams.topic_counters(),
        last_group: GroupId(cluster.streams.counters.groups),
    })
}

pub(crate) async fn records(
    call: ApiRequest,
    mut body: SiteRecordsRequest,
) -> Result<SiteRecordsAnswer, Error> {
    if body.partitions.len() > PARTITIONS_MAX {
        return Err(invalid(format!(
            "`partitions` has more than {PARTITIONS_MAX} items"
        )));
    }
    if let Some(leader) = other_manager(&call, body.leader.take())? {
        let request = Call::<ReadSiteRecords>::new().body(&body);
        return ask(&call, &leader, request, FORWARD_TIMEOUT).await;
    }
    let broker = broker(&call)?;
    let (_, source) = current(&call.api.handle).await?;
    check_fence(&source, body.fence)?;
    let partitions = body
        .partitions
        .iter()
        .map(|partition| (partition.group.0, partition.offset));
    let partitions: Vec<(u64, i64)> = partitions.collect();
    let bytes_max = body.bytes_max.min(RECORDS_BYTES_MAX) as usize;
    let cut = body.cut_base64.map(|text| {
        let cut = STANDARD
            .decode(text)
            .ok()
            .and_then(|data| Cut::from_bytes(&data).ok());
        cut.ok_or_else(|| invalid("`cut_base64` is not from a response with offsets".to_owned()))
    });
    let cut = cut.transpose()?;
    let reading = feed(&*broker)?.records(&partitions, bytes_max, body.fence, cut.as_ref());
    let partitions = reading.await.into_iter().map(|read| match read {
        Ok(records) => SiteRecords::DataBase64(STANDARD.encode(records.to_bytes())),
        Err(code) => SiteRecords::Error(reason(code)),
    });
    Ok(SiteRecordsAnswer {
        source,
        partitions: partitions.collect(),
    })
}

pub(crate) async fn offsets(
    call: ApiRequest,
    mut body: SiteOffsetsRequest,
) -> Result<SiteOffsetsAnswer, Error> {
    let broker = broker(&call)?;
    let (_, source) = current(&call.api.handle).await?;
    let is_forwarded = std::mem::replace(&mut body.is_forwarded, true);
    let coordinator = broker.offsets_leader().ok();
    let coordinator = coordinator.map(|id| NodeId(id.unsigned_abs().into()));
    if let Some(leader) = other_manager(&call, coordinator.filter(|_| !is_forwarded))? {
        let request = Call::<ReadSiteOffsets>::new().body(&body);
        return ask(&call, &leader, request, FORWARD_TIMEOUT).await;
    }
    check_fence(&source, body.fence)?;
    let page = feed(&*broker)?.offsets(body.after, body.fence).await;
    let mut page = page.map_err(|code| {
        let message = format!("the committed offsets cannot be read: {}", reason(code));
        Error::new(Code::NoLeader, message)
    })?;
    let cut = page.cut.take().unwrap_or_default();
    let data = page.to_bytes();
    let digest = base::view::record_hash(&[], &data);
    Ok(SiteOffsetsAnswer {
        source,
        digest,
        cut_base64: STANDARD.encode(cut.to_bytes()),
        data_base64: (body.digest != Some(digest)).then(|| STANDARD.encode(data)),
    })
}

/// The manager `id`, unless it is this one.
fn other_manager(call: &ApiRequest, id: Option<NodeId>) -> Result<Option<Leader>, Error> {
    let Some(id) = id.filter(|id| *id != call.api.handle.status().id) else {
        return Ok(None);
    };
    let found = i32::try_from(id.0).ok().and_then(|id| manager(call, id));
    let missing = || Error::new(Code::NoLeader, "a partition has no leader at the moment");
    found.map(Some).ok_or_else(missing)
}

/// Only the site's own role stops its writes, never a request.
fn check_fence(source: &SiteSource, fence: Option<u64>) -> Result<(), Error> {
    let yielding = source
        .state
        .filter(|state| state.role == SiteRole::Yielding);
    if fence.is_none() || fence == yielding.map(|state| state.version) {
        Ok(())
    } else {
        Err(Error::new(
            Code::Conflict,
            "this site has not stopped writes for this failover",
        ))
    }
}

fn feed(broker: &dyn Broker) -> Result<&dyn SiteFeed, Error> {
    let missing = || Error::new(Code::Conflict, "this manager has no topics for a standby");
    broker.site_feed().ok_or_else(missing)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_request_fences_only_a_site_that_has_yielded() {
        let source = |role: &str| {
            let source = serde_json::json!({
                "cluster_id": base::types::ClusterId(1), "feature_level": 1,
                "state": { "pair": 1, "role": role, "epoch": 1, "version": 5, "peer_version": 0,
                           "has_standby": true },
            });
            serde_json::from_value::<SiteSource>(source).unwrap()
        };
        assert!(check_fence(&source("primary"), None).is_ok());
        assert!(check_fence(&source("primary"), Some(5)).is_err());
        assert!(check_fence(&source("yielding"), Some(5)).is_ok());
        assert!(check_fence(&source("yielding"), Some(6)).is_err());
    }
}
