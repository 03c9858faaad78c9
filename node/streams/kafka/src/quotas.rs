//! Enforces quotas with token buckets. Pure.
//!
//! All connections of a user share a bucket for each rate, and have another one for each client id
//! that has a quota. A bucket holds the tokens of one second. A request may overdraw it. Its answer
//! then has a throttle time, and no further request of that kind is read until the debt is paid.

use access::{Quota, rate_of};
use rt::Instant;
use std::collections::BTreeMap;
use std::num::NonZeroU64;
use std::time::Duration;

/// How often full buckets are removed.
const SWEEP_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Resource {
    ProducedBytes,
    FetchedBytes,
    Requests,
    /// Counted apart from other requests: a busy client must not lose its place in its group.
    Heartbeats,
}

/// A client, with the quotas of the cluster.
#[derive(Clone, Copy)]
pub(crate) struct Client<'a> {
    pub(crate) quotas: &'a [Quota],
    /// Empty without a login.
    pub(crate) user: &'a str,
    pub(crate) id: &'a str,
}

impl<'a> Client<'a> {
    /// The rate of the user, and that of the client id.
    pub(crate) fn rates(
        self,
        resource: Resource,
    ) -> impl Iterator<Item = (Option<&'a str>, NonZeroU64)> {
        let rate = move |quota: &Quota| match resource {
            Resource::ProducedBytes => quota.produce_bytes_per_s,
            Resource::FetchedBytes => quota.fetch_bytes_per_s,
            Resource::Requests | Resource::Heartbeats => quota.requests_per_s,
        };
        let ids = [None, Some(self.id)].into_iter();
        ids.filter_map(move |id| Some((id, rate_of(self.quotas, self.user, id, rate)?)))
    }
}

#[derive(Default)]
pub(crate) struct Buckets {
    /// By user and client id. Both are chosen by operators, so clients cannot add any.
    buckets: BTreeMap<(String, Option<String>, Resource), Bucket>,
    swept: Option<Instant>,
}

struct Bucket {
    /// Tokens that were missing at `at`.
    used: f64,
    at: Instant,
    per_s: f64,
}

impl Bucket {
    fn used_at(&self, now: Instant) -> f64 {
        (self.used - now.since(self.at).as_secs_f64() * self.per_s).max(0.0)
    }
}

impl Buckets {
    /// Charges all amounts and returns the throttle time. If a bucket is overdrawn, charges nothing
    /// and fails with the time to wait.
    pub(crate) fn admit(
        &mut self,
        client: Client<'_>,
        amounts: &[(Resource, usize)],
        now: Instant,
    ) -> Result<Duration, Duration> {
        let mut charge_all = |times: usize| {
            let each = amounts
                .iter()
                .map(|(resource, amount)| self.charge(client, *resource, amount * times, now));
            each.max().unwrap_or_default()
        };
        match charge_all(0) {
            Duration::ZERO => Ok(charge_all(1)),
            wait => Err(wait),
        }
    }

    /// Returns the time until the client has no debt.
    pub(crate) fn charge(
        &mut self,
        client: Client<'_>,
        resource: Resource,
        amount: usize,
        now: Instant,
    ) -> Duration {
        if self.swept.is_none_or(|at| now.since(at) >= SWEEP_INTERVAL) {
            self.buckets.retain(|_, bucket| bucket.used_at(now) > 0.0);
            self.swept = Some(now);
        }
        let waits = client.rates(resource).map(|(id, rate)| {
            let key = (client.user.to_owned(), id.map(str::to_owned), resource);
            let before = self
                .buckets
                .get(&key)
                .map_or(0.0, |bucket| bucket.used_at(now));
            let (used, per_s) = (before + amount as f64, rate.get() as f64);
            self.buckets.insert(
                key,
                Bucket {
                    used,
                    at: now,
                    per_s,
                },
            );
            Duration::from_millis(((used / per_s - 1.0).max(0.0) * 1_000.0).ceil() as u64)
        });
        waits.max().unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_pays_its_own_quota_and_that_of_its_user() {
        let quota = |user: Option<&str>, client: Option<&str>, rate| Quota {
            user: user.map(str::to_owned),
            client: client.map(str::to_owned),
            produce_bytes_per_s: NonZeroU64::new(rate),
            ..Quota::default()
        };
        let quotas = &[
            quota(None, None, 100),
            quota(None, Some("slow"), 10),
            quota(Some("big"), None, 1_000),
        ];
        let (mut buckets, s) = (Buckets::default(), Duration::from_secs);
        let mut send = |user, id, bytes, at| {
            let amounts = [(Resource::Requests, 1), (Resource::ProducedBytes, bytes)];
            buckets.admit(Client { quotas, user, id }, &amounts, Instant(s(at)))
        };
        assert_eq!(send("ann", "a", 300, 0), Ok(s(2)));
        assert_eq!(send("ann", "another id", 1, 1), Err(s(1)));
        assert_eq!(send("bob", "a", 100, 1), Ok(s(0)));
        assert_eq!(send("big", "slow", 500, 1), Ok(s(49)));
        assert_eq!(send("big", "a", 1_500, 1), Ok(s(1)));
        assert_eq!(send("ann", "a", 100, 2), Ok(s(1)));
        // A pause earns the tokens of one second, and a sweep keeps debts.
        assert_eq!(send("ann", "a", 200, 26), Ok(s(1)));
        assert_eq!(send("big", "slow", 1, 26), Err(s(24)));
    }
}
