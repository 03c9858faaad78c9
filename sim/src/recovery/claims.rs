//! A standby claims to have everything that is older than its lag. [`watch`] checks that under
//! load, before later writes hide a mistake. [`Expected`] checks it when the primary is idle.

use super::{leader, manager, objects, user_secrets};
use crate::cluster::Cluster;
use crate::cluster::operator::{HOST, NoJournal};
use crate::keys::key_history::{read_all, read_nodes};
use crate::run::ending::eventually;
use crate::run::endpoints;
use crate::streams::{CLIENT_TIMEOUT, locator};
use api_types::Call;
use api_types::operations::{DeleteGroup, ListGroups, ShowGroup, ShowTopic};
use api_types::params::{self, GROUP};
use base::error::Error;
use base::types::Consistency;
use client::Client;
use cluster_types::site::SiteRole;
use fleet::{Command, PutCondition};
use madsim::time::{sleep, timeout};
use rt::TaskGroup;
use scenarios::{Failure, failure};
use state::ClusterState;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use workloads::streams::client::Client as KafkaClient;
use workloads::streams::copy::trim;
use workloads::streams::history::{REPLICATED, TopicPartition};
use workloads::streams::transactional::TOPIC;

const CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// A check is skipped if a site does not respond within this time.
const CHECK_TIMEOUT: Duration = Duration::from_secs(1);

/// What the primary had committed at a time of the standby's clock.
struct Sample {
    time_ms: u64,
    revision: i64,
    state: Arc<ClusterState>,
}

/// See [`super::Copy::cuts`].
pub(super) type Cuts = Rc<RefCell<BTreeSet<[i64; 2]>>>;

/// Runs until it is aborted, which must precede the failover.
pub(super) async fn watch(source: Cluster, standby: Cluster, cuts: Cuts) {
    let (mut samples, mut checked) = (Vec::new(), None);
    loop {
        sleep(CHECK_INTERVAL).await;
        samples.extend(leader(&source).ok().map(|primary| Sample {
            time_ms: wall_ms(&standby),
            revision: primary.status().revision.0 as i64,
            state: primary.cluster(),
        }));
        cuts.borrow_mut().extend(last_cut(&standby));
        let applied = leader(&standby)
            .ok()
            .map(|handle| handle.status().applied_index);
        if std::mem::replace(&mut checked, applied) != applied
            && let Ok(Some(why)) =
                timeout(CHECK_TIMEOUT, violation(&source, &standby, &samples)).await
        {
            return source
                .recorder
                .fail(failure!(SitesEqual, "sites_differ: the standby {why}"));
        }
    }
}

fn last_cut(standby: &Cluster) -> Option<[i64; 2]> {
    let site = leader(standby).ok()?.site()?;
    site.topics
        .copies
        .topics
        .get(TOPIC)?
        .offsets
        .as_slice()
        .try_into()
        .ok()
}

async fn violation(source: &Cluster, standby: &Cluster, samples: &[Sample]) -> Option<String> {
    let own = current_state(standby).await.ok()?;
    let synced_ms = own.site.as_ref()?.synced_ms?;
    let keys = read_all(&leader(standby).ok()?, Consistency::Local)
        .await
        .ok()?;
    // A second attempt to pair the sites withdraws the claim.
    leader(standby).ok()?.site()?.synced_ms?;
    read_nodes(source).await;
    let revision = keys.revision;
    if let Some(why) = source.key_history.lock().difference(revision, &keys.kvs) {
        return Some(format!("has at revision {revision} {why}"));
    }
    let claimed = samples.iter().rfind(|sample| sample.time_ms < synced_ms)?;
    source
        .recorder
        .sometimes("the lag of a standby was verified");
    if revision < claimed.revision {
        return Some(format!(
            "has revision {revision}, but by its lag {}",
            claimed.revision
        ));
    }
    // An object may differ only if the primary has changed it since.
    let (own, mut lacking) = (catalog(&own), catalog(&claimed.state));
    lacking.retain(|object, _| !own.contains_key(object));
    lacking.first_key_value()?;
    let newest = catalog(&*current_state(source).await.ok()?);
    lacking.retain(|object, version| newest.get(object) == Some(&*version));
    Some(format!(
        "lacks {}, which is older than its lag",
        lacking.keys().next()?
    ))
}

/// What sites share of each service and secret, with a version that never repeats on one site.
fn catalog(state: &ClusterState) -> BTreeMap<String, String> {
    let mut objects = BTreeMap::new();
    for service in state
        .fleet
        .view
        .services
        .values()
        .filter(|service| !service.removing && service.current.spec.one_off.is_none())
    {
        let object = format!("service {}", serde_json::json!(*service.current.spec));
        objects.insert(
            object,
            format!("{:?} {}", service.id, service.current.version),
        );
    }
    for (name, secret) in user_secrets(state) {
        let object = format!("secret {name} {} of {:?}", secret.newest(), secret.stack);
        objects.insert(object, serde_json::json!(secret.versions).to_string());
    }
    objects
}

/// The state of an idle primary. Leases still expire and rollouts end, so its objects are read
/// before and after the standby catches up.
pub(super) struct Expected {
    with_topics: bool,
    before: BTreeSet<String>,
    after: BTreeSet<String>,
    offsets: Offsets,
}

/// By group, topic and partition: the committed offset, and the end of the partition if known.
type Offsets = BTreeMap<(String, String, u32), (i64, Option<i64>)>;

impl Expected {
    pub(super) async fn read(source: &Cluster) -> Result<Self, Failure> {
        let with_topics = source.plan.streams;
        Ok(Expected {
            with_topics,
            offsets: offsets(source, with_topics).await?,
            before: shared_objects(source, with_topics).await?,
            after: BTreeSet::new(),
        })
    }

    pub(super) async fn read_again(&mut self, source: &Cluster) -> Result<(), Failure> {
        self.after = shared_objects(source, self.with_topics).await?;
        Ok(())
    }

    pub(super) async fn check_objects(&self, standby: &Cluster) -> Result<(), Failure> {
        let found = eventually(async || shared_objects(standby, self.with_topics).await).await?;
        let mut required = &self.before & &self.after;
        if leader(standby)?
            .site()
            .is_some_and(|site| site.state.role == SiteRole::Primary)
        {
            // They can expire there now.
            required.retain(|object| !object.starts_with("lease"));
        }
        let (lacks, has) = (&required - &found, &found - &(&self.before | &self.after));
        if lacks.is_empty() && has.is_empty() {
            return Ok(());
        }
        Err(failure!(
            SitesEqual,
            "sites_differ: the standby lacks {lacks:?}, and has {has:?}"
        ))
    }

    pub(super) async fn check_offsets(&self, standby: &Cluster) -> Result<(), Failure> {
        let found = offsets(standby, self.with_topics).await?;
        for place in self.offsets.keys().chain(found.keys()) {
            match (self.offsets.get(place).copied(), found.get(place).copied()) {
                (Some((_, None)), _) => {}
                // A standby stores no offset beyond its records.
                (Some((wanted, Some(end))), Some((offset, _)))
                    if (wanted.min(end)..=wanted).contains(&offset) => {}
                both => {
                    return Err(failure!(
                        SitesEqual,
                        "sites_differ: offset and end of {place:?} are {both:?}"
                    ));
                }
            }
        }
        Ok(())
    }
}

/// Describes what a standby shares with its primary, apart from keys and records.
pub(crate) async fn shared_objects(
    cluster: &Cluster,
    with_topics: bool,
) -> Result<BTreeSet<String>, Failure> {
    let state = current_state(cluster).await?;
    let mut all = objects(cluster, with_topics).await?;
    all.extend(catalog(&state).into_keys());
    let leases = leader(cluster)?.leases(None).await;
    let leases = leases.map_err(|error| failure!("reading the leases: {error}"))?;
    for lease in leases.iter().filter(|lease| lease.ttl_ms > 0) {
        all.insert(format!("lease {} of {} ms", lease.id.0, lease.ttl_ms));
    }
    Ok(all)
}

pub(super) async fn offsets(cluster: &Cluster, with_topics: bool) -> Result<Offsets, Failure> {
    if !with_topics {
        return Ok(Offsets::new());
    }
    let tasks = TaskGroup::default();
    let read = read_offsets(&connect(cluster, &tasks)).await;
    tasks.stop().await;
    read.map_err(|error| failure!("reading the committed offsets: {error}"))
}

/// Deletes the groups without members, the services and the secrets. Refusals do not matter.
pub(super) async fn delete_objects(source: &Cluster) -> Result<(), Failure> {
    let offsets = offsets(source, source.plan.streams).await?;
    let (primary, tasks) = (leader(source)?, TaskGroup::default());
    let (client, state) = (connect(source, &tasks), primary.cluster());
    for group in BTreeSet::from_iter(offsets.into_keys().map(|(group, ..)| group)) {
        client
            .call(Call::<DeleteGroup>::new().with(&GROUP, group))
            .await
            .ok();
    }
    tasks.stop().await;
    for service in state.fleet.view.services.values() {
        let (name, condition) = (service.current.spec.name.clone(), PutCondition::None);
        let remove = Command::ServiceRemove { name, condition };
        primary.command(&remove, None).await.ok();
    }
    for (name, _) in user_secrets(&state) {
        let remove = Command::SecretRemove { name: name.clone() };
        primary.command(&remove, None).await.ok();
    }
    Ok(())
}

/// Deletes the records of an idle partition. The standby must follow, although no batch arrives.
pub(super) async fn delete_records(source: &Cluster, standby: &Cluster) -> Result<(), Failure> {
    let env = source.world.env(HOST, NoJournal);
    let brokers = locator(source, source.member_names());
    let mut kafka = KafkaClient::new(&env, HOST.to_owned(), brokers, CLIENT_TIMEOUT);
    let Some(start) = trim(&mut kafka, &TopicPartition::new(REPLICATED, 0)).await else {
        return Ok(());
    };
    let tasks = TaskGroup::default();
    let client = connect(standby, &tasks);
    let result = eventually(async || {
        let call = Call::<ShowTopic>::new().with(&params::TOPIC, REPLICATED);
        let topic = client.call(call).await.ok();
        let found = topic.and_then(|topic| topic.partitions.first()?.start_offset);
        if found == Some(start) {
            return Ok(());
        }
        Err(failure!(
            SitesEqual,
            "sites_differ: a copy starts at {found:?}, not at {start}"
        ))
    })
    .await;
    tasks.stop().await;
    result
}

fn connect(cluster: &Cluster, tasks: &TaskGroup) -> Client {
    let (env, names) = (cluster.world.env(HOST, NoJournal), cluster.member_names());
    Client::with_options(
        &env,
        tasks,
        endpoints(&names),
        cluster.access.client_options(),
    )
}

async fn read_offsets(client: &Client) -> Result<Offsets, Error> {
    let mut offsets = Offsets::new();
    let groups = client.call(Call::<ListGroups>::new()).await?.groups;
    for group in groups.iter().filter(|group| !group.topics.is_empty()) {
        let call = Call::<ShowGroup>::new().with(&GROUP, group.name.clone());
        for row in client.call(call).await?.offsets {
            let place = (group.name.clone(), row.topic, row.partition);
            offsets.extend(row.offset.map(|offset| (place, (offset, row.end_offset))));
        }
    }
    Ok(offsets)
}

/// Linearizable: a manager that has just started shows older states while it replays its log.
pub(super) async fn current_state(cluster: &Cluster) -> Result<Arc<ClusterState>, Failure> {
    let read = leader(cluster)?
        .read_cluster(Consistency::Linearizable, None)
        .await;
    Ok(read
        .map_err(|error| failure!("reading the state: {error}"))?
        .0)
}

pub(super) fn wall_ms(standby: &Cluster) -> u64 {
    rt::Clock::new(standby.world.clocks.of(&manager(standby))).wall_ms()
}
