//! Changes of a site: its role, and the services and secrets that a standby follows.

use super::records::Key;
use super::{ClusterState, KeySummary, Pairing, SiteChange, follower};
use base::error::Refusal;
use base::records::{EntryContext, Refused, refuse};
use cluster_types::site::{
    FOLLOWER_USER_PREFIX, Failover, Loss, PEER_KEY_SECRET, PEER_USER, Promotion, Site, SiteRole,
    SiteState,
};
use cluster_types::site_topics::SiteTopics;
use fleet::PutCondition;
use std::sync::Arc;

impl ClusterState {
    /// `wall_ms` is the leader's wall clock. A copy's age is measured by it, not by `at.time_ms`.
    pub fn change_site(
        &mut self,
        user: &str,
        change: &SiteChange,
        keys: KeySummary,
        at: EntryContext,
        wall_ms: u64,
    ) -> Result<(), Refused> {
        let result = self.execute_site(change, keys, at, wall_ms);
        let has_changed = self.end_command(at.index);
        debug_assert!(
            result.is_ok() || !has_changed,
            "a refused command changes nothing"
        );
        self.attribute_events(user, at);
        result
    }

    fn execute_site(
        &mut self,
        change: &SiteChange,
        keys: KeySummary,
        at: EntryContext,
        wall_ms: u64,
    ) -> Result<(), Refused> {
        let Some(mut site) = self.site.as_deref().cloned() else {
            return match change {
                SiteChange::Pair(pairing) => self.pair(pairing, keys, at),
                _ => refuse(
                    Refusal::Conflict,
                    "this cluster is not paired with another site",
                ),
            };
        };
        let role = site.state.role;
        follower::check(&site, change, at)?;
        follower::note_contact(&mut site, change, at);
        match change {
            SiteChange::Pair(pairing) if pairing.pair != site.state.pair => {
                return self.pair(pairing, keys, at);
            }
            SiteChange::Pair(pairing) => {
                if pairing.lease_ms != site.lease_ms {
                    let message = "the mode and the lease of a pair cannot be changed: remove the pair, and create it again";
                    return refuse(Refusal::Conflict, message);
                }
                self.check_topics(&site.topics.patterns, pairing)?;
                self.set_internal_secret(PEER_KEY_SECRET, pairing.peer_key.as_ref(), at)?;
                site.topics = self.pair_topics(site.topics, pairing, at);
                (site.name, site.peer) = (pairing.name.clone(), pairing.peer.clone());
                (site.witness, site.witness_problem) = (pairing.witness.clone(), None);
            }
            SiteChange::Remove
                if role.follows() && !site.is_follower && site.synced_ms.is_some() =>
            {
                return refuse(Refusal::Conflict, has_copy(&site, keys));
            }
            SiteChange::Remove => {
                self.remove_site(at);
                self.is_sole_site = role.is_active();
                return Ok(());
            }
            SiteChange::Observe(source) if site.is_follower => {
                self.observe_source(&mut site, source, keys.revision, at);
            }
            SiteChange::Observe(peer) => observe(&mut site, peer, wall_ms),
            SiteChange::UpdatePeer { from, to } => {
                if site.peer == **from && !to.endpoints.is_empty() {
                    site.peer.endpoints.clone_from(&to.endpoints);
                    site.peer.authority.clone_from(&to.authority);
                }
            }
            SiteChange::Problem(problem) => site.problem.clone_from(problem),
            SiteChange::WitnessProblem(problem) => site.witness_problem.clone_from(problem),
            SiteChange::HookEnded {
                state,
                manager,
                failure,
            } => {
                // Not the maximum: a late hook for an old role may have undone a newer one.
                site.hook_version = state.version;
                let (kind, result) = match failure {
                    None => ("site.hook_succeeded", "succeeded".to_owned()),
                    Some(why) => ("site.hook_failed", format!("failed: {why}")),
                };
                let (role, epoch) = (state.role, state.epoch);
                let message = format!("hook for {role} in epoch {epoch} on {manager} {result}");
                self.emit(kind, message, at);
            }
            SiteChange::Rejoin { epoch } => rejoin(&mut site, *epoch)?,
            _ if !role.follows() => {
                let mut message = format!("site {} is {role}, not a standby", site.name);
                if role == SiteRole::Fenced {
                    message += ": run `seaworthy site rejoin` first";
                }
                return refuse(Refusal::Conflict, message);
            }
            SiteChange::StartPromotion(promotion) => self.start_promotion(&mut site, *promotion)?,
            SiteChange::StartSeed(revision) => self.start_seed(&site, *revision, keys, at)?,
            SiteChange::StartAutomaticPromotion => {
                self.start_automatic_promotion(&mut site, at, wall_ms)?;
            }
            SiteChange::CancelPromotion(reason) => {
                if site.promotion.take().is_none() {
                    return refuse(Refusal::Conflict, "no failover is in progress");
                }
                site.state.role = SiteRole::Standby;
                let message = format!("failover to site {} cancelled: {reason}", site.name);
                self.emit("site.cancelled", message, at);
            }
            SiteChange::EndPromotion { is_complete } => {
                end_promotion(&mut site, *is_complete, keys.revision, at)?;
            }
            SiteChange::Progress {
                synced_ms,
                primary_revision,
                lag_bytes,
            } => {
                site.lag_bytes = *lag_bytes;
                site.synced_ms = synced_ms.or(site.synced_ms);
                site.primary_revision = *primary_revision;
            }
            SiteChange::PutService(spec) => self.fleet.follow_service(spec, at)?,
            SiteChange::RemoveService(name) => {
                return self
                    .fleet
                    .remove_service(name, PutCondition::None, at)
                    .map(drop);
            }
            SiteChange::PutSecret {
                name,
                version,
                data,
                stack,
            } => self.fleet.replace_secret(
                name,
                *version,
                data,
                stack.as_deref(),
                &self.access.keyring,
                at,
            )?,
            SiteChange::RemoveSecret(name) => self.fleet.drop_secret(name),
            SiteChange::Topics(change) => return self.follow_topics(change, at),
        }
        if site.state.role != role {
            site.state.version += 1;
            Self::change_role_of_topics(&mut site, role);
            self.enter_role(&site, at);
        }
        self.set_site(Some(site));
        Ok(())
    }

    fn pair(
        &mut self,
        pairing: &Pairing,
        keys: KeySummary,
        at: EntryContext,
    ) -> Result<(), Refused> {
        // Perhaps the primary was replaced by an empty or older cluster, and this is the last copy.
        let is_at_risk = |site: &&Site| {
            let is_other = site.peer.cluster_id != pairing.peer.cluster_id;
            is_other && site.state.role.follows() && site.synced_ms.is_some()
        };
        if let Some(site) = self.site.as_deref().filter(is_at_risk) {
            return refuse(Refusal::Conflict, has_copy(site, keys));
        }
        let is_free = |site: &Site| {
            let role = site.state.role;
            !(role.is_active() || role == SiteRole::Promoting || pairing.is_primary)
        };
        if let Some(site) = self.site.as_deref().filter(|site| !is_free(site)) {
            let (name, peer) = (&site.name, &site.peer.name);
            let message =
                format!("site {name} is paired with {peer}: run `site remove` on it first");
            return refuse(Refusal::Conflict, message);
        }
        let has_secrets = self
            .fleet
            .secrets
            .keys()
            .any(|name| !cluster_types::is_internal_secret(name));
        let has_data =
            keys.count > 0 || has_secrets || self.fleet.view.services.values().next().is_some();
        if has_data && !pairing.is_primary && !pairing.discard {
            let message = format!(
                "site {} has keys, services or secrets, which it would lose as a standby: add --discard to replace them",
                pairing.name
            );
            return refuse(Refusal::Conflict, message);
        }
        self.check_topics(&[], pairing)?;
        self.set_internal_secret(PEER_KEY_SECRET, pairing.peer_key.as_ref(), at)?;
        let site = Site {
            name: pairing.name.clone(),
            state: SiteState {
                pair: pairing.pair,
                role: if pairing.is_primary {
                    SiteRole::Primary
                } else if pairing.is_follower {
                    SiteRole::Follower
                } else {
                    SiteRole::Standby
                },
                epoch: 1,
                // Higher than the versions of an earlier pair.
                version: at.index,
                peer_version: 0,
                has_standby: false,
                failover: None,
            },
            peer: pairing.peer.clone(),
            is_follower: pairing.is_follower,
            catalog_changed_ms: None,
            source_heard_ms: pairing.is_follower.then_some(at.time_ms),
            lag_bytes: 0,
            lease_ms: pairing.lease_ms,
            witness: pairing.witness.clone(),
            topics: self.pair_topics(SiteTopics::default(), pairing, at),
            promotion: None,
            is_promotion_automatic: false,
            synced_ms: None,
            primary_revision: 0,
            problem: None,
            witness_problem: None,
            hook_version: 0,
        };
        self.enter_role(&site, at);
        self.set_site(Some(site));
        Ok(())
    }

    /// Makes this an ordinary cluster.
    pub(super) fn remove_site(&mut self, at: EntryContext) {
        self.is_sole_site = false;
        let Some(site) = &self.site else { return };
        let message = format!(
            "site {} is no longer paired with {}",
            site.name, site.peer.name
        );
        self.emit("site.removed", message, at);
        self.fleet.drop_secret(PEER_KEY_SECRET);
        let is_site = |user: &str| user == PEER_USER || user.starts_with(FOLLOWER_USER_PREFIX);
        let keys = self.access.api_keys.values();
        let keys = keys.filter(|key| is_site(key.user.as_str()));
        for id in keys.map(|key| key.id.clone()).collect::<Vec<_>>() {
            // Refused only for the last key with all permissions.
            self.access.revoke_api_key(&id, at).ok();
        }
        self.set_site(None);
    }

    fn start_promotion(&self, site: &mut Site, promotion: Promotion) -> Result<(), Refused> {
        let name = &site.name;
        if site.synced_ms.is_none() {
            let message =
                format!("site {name} has no complete copy of the primary yet: see `site status`");
            return refuse(Refusal::Conflict, message);
        }
        if site.promotion.is_some_and(|running| running != promotion) {
            let message =
                format!("a failover to site {name} is in progress: wait for it to finish");
            return refuse(Refusal::Conflict, message);
        }
        let mut services = self.fleet.view.services.values();
        let stateful =
            services.find(|service| !service.removing && !service.current.spec.volumes.is_empty());
        if let Some(service) = stateful.filter(|_| !promotion.accept_local_volumes) {
            let message = format!(
                "service {} has volumes, which are not replicated between sites: on site {name} they are empty or stale; add --accept-local-volumes",
                service.current.spec.name
            );
            return refuse(Refusal::Conflict, message);
        }
        (site.state.role, site.promotion) = (SiteRole::Promoting, Some(promotion));
        site.is_promotion_automatic = false;
        Ok(())
    }

    fn start_seed(
        &mut self,
        site: &Site,
        revision: u64,
        keys: KeySummary,
        at: EntryContext,
    ) -> Result<(), Refused> {
        if site.promotion.is_some() {
            return refuse(Refusal::Conflict, "a failover is in progress");
        }
        // The site would lack changes that it has reported as copied.
        let (name, own) = (&site.name, keys.revision);
        if revision < own && site.synced_ms.is_some() {
            let message = format!(
                "site {name} has revision {own}, and the backup only {revision}: create a new backup"
            );
            return refuse(Refusal::Conflict, message);
        }
        let message = format!("site {name} gets the keys of a backup at revision {revision}");
        self.emit("site.seed_started", message, at);
        Ok(())
    }

    fn start_automatic_promotion(
        &mut self,
        site: &mut Site,
        at: EntryContext,
        wall_ms: u64,
    ) -> Result<(), Refused> {
        // This site renews the primary's lease until now.
        if let Some(reason) = site.automatic_refusal(wall_ms) {
            return refuse(Refusal::Conflict, reason);
        }
        let promotion = Promotion {
            wait_ms: 0,
            accept_loss: true,
            ..Promotion::default()
        };
        self.start_promotion(site, promotion)?;
        site.is_promotion_automatic = true;
        let message = format!(
            "site {} starts a failover: neither it nor the witness hears from site {}",
            site.name, site.peer.name
        );
        self.emit("site.automatic", message, at);
        Ok(())
    }

    fn enter_role(&mut self, site: &Site, at: EntryContext) {
        let SiteState { role, epoch, .. } = site.state;
        let message = format!("site {} is {role} in epoch {epoch}", site.name);
        self.emit(&format!("site.{role}"), message, at);
        if matches!(role, SiteRole::Standby | SiteRole::Follower) {
            self.fleet.end_rollouts(at);
            // After a cancelled failover, they are those that the operator has set for the next.
            let before = self.site.as_ref().map(|site| site.state.role);
            if before != Some(SiteRole::Promoting) {
                self.fleet.end_restrictions();
            }
        }
        if role.is_active() && self.fleet.view.is_suspended {
            self.fleet.reset_schedules(at);
            self.fleet.reclaim_floating_ips(at);
        }
    }

    fn set_site(&mut self, site: Option<Site>) {
        self.fleet.set_site(site.as_ref());
        self.site = site.map(Arc::new);
        self.mark_dirty(Key::Site);
    }
}

/// Why a standby with a complete copy leaves its pair only by a failover.
fn has_copy(site: &Site, keys: KeySummary) -> String {
    let (name, cluster, revision) = (&site.name, site.peer.cluster_id, keys.revision);
    if site.is_follower {
        return format!(
            "site {name} is a follower with a copy of cluster {cluster} at revision {revision}, perhaps the last one: run `site follow` with the other site of its pair first, or `site remove`"
        );
    }
    format!(
        "site {name} is a standby with a copy of cluster {cluster} at revision {revision}, perhaps the last one: if that primary is gone, run `site failover --to {name} --accept-loss`, then `site remove`"
    )
}

/// Reacts to the state of the peer, unless a newer one is known.
fn observe(site: &mut Site, peer: &SiteState, wall_ms: u64) {
    let own = &mut site.state;
    if peer.pair != own.pair || peer.version <= own.peer_version {
        return;
    }
    own.peer_version = peer.version;
    if !own.role.is_active() || peer.epoch < own.epoch {
        return;
    }
    if peer.epoch > own.epoch {
        let complete = peer.failover.filter(|failover| failover.loss.is_none());
        (own.failover, own.has_standby) = (peer.failover, false);
        match complete.filter(|_| own.role == SiteRole::Yielding) {
            Some(failover) => {
                (own.role, own.epoch) = (SiteRole::Standby, peer.epoch);
                site.primary_revision = failover.revision;
            }
            None => (own.role, site.synced_ms) = (SiteRole::Fenced, None),
        }
        return;
    }
    (own.role, site.synced_ms) = match peer.role {
        SiteRole::Promoting => (SiteRole::Yielding, Some(wall_ms)),
        SiteRole::Standby => (SiteRole::Primary, None),
        SiteRole::Primary | SiteRole::Yielding | SiteRole::Fenced | SiteRole::Follower => return,
    };
    own.has_standby = true;
}

fn end_promotion(
    site: &mut Site,
    is_complete: bool,
    revision: u64,
    at: EntryContext,
) -> Result<(), Refused> {
    let (Some(promotion), Some(since_ms)) = (site.promotion.take(), site.synced_ms) else {
        return refuse(Refusal::Conflict, "no failover is in progress");
    };
    let state = &mut site.state;
    if !is_complete && !promotion.accept_loss {
        state.role = SiteRole::Standby;
        return Ok(());
    }
    let loss = Loss {
        since_ms,
        revisions_min: site.primary_revision.saturating_sub(revision),
    };
    state.epoch += 1;
    (state.role, state.has_standby) = (SiteRole::Primary, is_complete);
    state.failover = Some(Failover {
        epoch: state.epoch,
        revision,
        time_ms: at.time_ms,
        is_automatic: site.is_promotion_automatic,
        loss: (!is_complete).then_some(loss),
    });
    (site.synced_ms, site.primary_revision, site.lag_bytes) = (None, 0, 0);
    Ok(())
}

fn rejoin(site: &mut Site, epoch: u64) -> Result<(), Refused> {
    let state = &mut site.state;
    let is_fenced = state.role == SiteRole::Fenced && state.epoch == epoch;
    let Some(failover) = state.failover.filter(|_| is_fenced) else {
        let message = format!(
            "site {} is not fenced in epoch {epoch}: see `site status`",
            site.name
        );
        return refuse(Refusal::Conflict, message);
    };
    let role = if site.is_follower {
        SiteRole::Follower
    } else {
        SiteRole::Standby
    };
    (state.role, state.epoch) = (role, failover.epoch);
    Ok(())
}
