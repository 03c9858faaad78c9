//! What a manager of a site needs: the primary's lease, the age of a standby's keys, and secrets
//! for the other site.

use crate::security::vault::no_share;
use crate::{Handle, ReadFreshness, Request, refusal};
use base::error::{Code, Error};
use base::sync::lock;
use base::types::Consistency;
use cluster_types::site::{Site, SiteRole};
use fleet::secret::Version;
use kv::command::{Get, GetDone};
use kv::site::{Feed, FeedQuery};
use rt::Instant;
use secrets::Plaintext;
use state::ClusterState;
use state::command::{Command, Done, Op, Outcome};
use state::site::{NO_LEASE, SiteCommand};
use std::sync::{Arc, MutexGuard};
use std::time::Duration;

pub(crate) const STATUS_HINT: &str = "`seaworthy site status` shows the roles of the sites";

/// Until `until`, the standby does not take over without this site's consent.
#[derive(Clone, Copy, Debug)]
pub struct SiteLease {
    pub pair: u64,
    pub epoch: u64,
    pub until: Instant,
}

impl Handle {
    /// Commits and applies `command`. A primary in mode `lease` acknowledges it only with a lease.
    pub async fn propose(
        &self,
        mut command: Command,
        timeout: Option<Duration>,
    ) -> Result<Outcome, Error> {
        let deadline = self.deadline(timeout);
        let epoch = self
            .leased_epoch()
            .filter(|_| !matches!(command.op, Some(Op::Site(_))));
        command.site_lease_epoch = epoch.unwrap_or(0);
        let request = |reply| Request::Propose {
            command,
            deadline,
            reply,
        };
        let outcome = self.send_request(deadline, true, request).await?;
        if epoch.is_some() && self.leased_epoch() != epoch {
            let error = Error::new(Code::ReadOnly, NO_LEASE).hint(STATUS_HINT);
            return Err(error.with_unknown_outcome());
        }
        Ok(outcome)
    }

    /// Reads keys. Only the primary site serves linearizable reads; on a standby, the age of the
    /// response is that of its copy.
    pub async fn read(
        &self,
        query: Get,
        consistency: Consistency,
        timeout: Option<Duration>,
    ) -> Result<(GetDone, ReadFreshness), Error> {
        self.read_keys(consistency, self.read_state(query, consistency, timeout))
            .await
    }

    /// Runs `reading`, if the role of the site allows its consistency.
    pub(crate) async fn read_keys<T>(
        &self,
        consistency: Consistency,
        reading: impl Future<Output = Result<(T, ReadFreshness), Error>>,
    ) -> Result<(T, ReadFreshness), Error> {
        // Before the read, so that the keys are at least this new.
        let (synced_ms, refusal) = self
            .site()
            .map_or((None, None), |site| (site.synced_ms, site.refusal()));
        let (done, mut fresh) = reading.await?;
        let Some(reason) = refusal.or_else(|| self.not_primary()) else {
            return Ok((done, fresh));
        };
        fresh.age_ms = synced_ms.map(|ms| self.clock.wall_ms().saturating_sub(ms));
        let age = fresh.age_ms.map(Duration::from_millis);
        let is_allowed = match consistency {
            Consistency::Linearizable => false,
            Consistency::Bounded { max_age } => age.is_some_and(|age| age <= max_age),
            Consistency::Local => true,
        };
        let hint =
            "read from the primary, or allow stale reads with consistency `bounded` or `local`";
        if !is_allowed {
            return Err(Error::new(Code::TooStale, reason).hint(hint));
        }
        Ok((done, fresh))
    }

    /// None if this cluster is not paired.
    pub fn site(&self) -> Option<Arc<Site>> {
        self.cluster.cluster.borrow().site.clone()
    }

    /// Why this manager must not act as a primary; none if it may, or if the cluster is not paired.
    pub fn not_primary(&self) -> Option<String> {
        let site = self.site()?;
        let needs_lease = site.state.role == SiteRole::Primary && site.needs_lease();
        if needs_lease && self.leased_epoch() != Some(site.state.epoch) {
            Some(NO_LEASE.to_owned())
        } else {
            site.refusal()
        }
    }

    /// Ends watches on a site that would miss the changes of a new primary. A standby gets them.
    pub fn check_site_watch(&self) -> Result<(), Error> {
        let role = self.site().map(|site| site.state.role);
        let may_miss = matches!(role, Some(SiteRole::Primary | SiteRole::Fenced));
        match may_miss.then(|| self.not_primary()).flatten() {
            Some(reason) => Err(Error::new(Code::NoLeader, reason).hint(STATUS_HINT)),
            None => Ok(()),
        }
    }

    /// Keeps the lease that ends later: the standby and the witness answer in any order.
    pub fn set_site_lease(&self, lease: SiteLease) {
        let mut held = self.lock_site_lease();
        let is_later = |held: SiteLease| {
            held.pair == lease.pair && (held.epoch, held.until) > (lease.epoch, lease.until)
        };
        if !held.is_some_and(is_later) {
            *held = Some(lease);
        }
    }

    /// The epoch for which this manager has a lease now.
    fn leased_epoch(&self) -> Option<u64> {
        let lease = (*self.lock_site_lease())?;
        let is_valid = self.clock.now() < lease.until && self.site()?.state.pair == lease.pair;
        is_valid.then_some(lease.epoch)
    }

    fn lock_site_lease(&self) -> MutexGuard<'_, Option<SiteLease>> {
        lock(&self.site_lease)
    }

    /// Commits and applies a command of the site. A refusal is an error.
    pub async fn site_command(
        &self,
        command: SiteCommand,
        timeout: Option<Duration>,
    ) -> Result<Outcome, Error> {
        let command = Command {
            op: Some(Op::Site(command)),
            user: self.user.to_string(),
            ..Command::default()
        };
        let outcome = self.propose(command, timeout).await?;
        match outcome.done {
            Some(Done::Refused(refused)) => Err(refusal(refused)),
            _ => Ok(outcome),
        }
    }

    /// Reads from this node's own store.
    pub async fn site_feed(&self, query: FeedQuery) -> Result<Feed, Error> {
        let request = |reply| Request::SiteFeed { query, reply };
        self.send_request(self.deadline(None), false, request).await
    }

    /// The newest version of a secret and its value; none if it does not exist or its key is lost.
    pub async fn open_secret(
        &self,
        cluster: &ClusterState,
        name: &str,
    ) -> Result<Option<(u64, Plaintext)>, Error> {
        let Some(secret) = cluster
            .fleet
            .secrets
            .get(name)
            .filter(|_| !cluster.access.keyring.is_empty())
        else {
            return Ok(None);
        };
        let (vault, version) = (self.vault()?, secret.newest());
        let pair = vault.pair().await?;
        let key = vault.data_key(&pair, cluster, self.status.borrow().id);
        let value =
            crate::security::vault::open_value(cluster, &key.ok_or_else(no_share)?, name, version);
        Ok(value.map(|value| (version, value)))
    }

    /// Encrypts a value for the log, once a majority of the managers can decrypt it.
    pub async fn seal_secret(
        &self,
        name: &str,
        version: u64,
        value: &Plaintext,
    ) -> Result<Version, Error> {
        let vault = self.vault()?;
        let (id, key) = self.data_key(vault, self.deadline(None)).await?;
        Ok(vault.seal(id, &key, name, version, value))
    }
}
