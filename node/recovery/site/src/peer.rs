//! Requests to the other site.

use crate::Context;
use api_types::operation::Response as _;
use api_types::site::{SiteFeedAnswer, SiteSource, SiteState};
use api_types::{Call, Operation};
use base::config::TokenText;
use base::error::{Code, Error};
use client::{Client, ClientRequest, Options, ResponseOf};
use kv::site::Feed;
use std::time::Duration;

/// Timeout of a request. It doubles while requests run into it, because the link may be slow.
const TIMEOUT_MIN: Duration = Duration::from_millis(1_500);

pub(crate) struct Peer<'a> {
    context: &'a Context,
    /// None until this manager can decrypt the API key.
    client: Option<Client>,
    /// Selects the endpoint. Each failure selects the next one.
    turn: usize,
    timeout: Duration,
    timeout_max: Duration,
    /// When the timeout was last needed.
    slow_at: rt::Instant,
}

impl<'a> Peer<'a> {
    pub(crate) fn new(context: &'a Context, timeout_max: Duration) -> Self {
        Peer {
            context,
            client: None,
            turn: 0,
            timeout: TIMEOUT_MIN,
            timeout_max,
            slow_at: context.env.clock.now(),
        }
    }

    /// Sends a request once.
    pub(crate) async fn call<O: Operation>(
        &mut self,
        call: Call<O>,
    ) -> Result<ResponseOf<O>, Error> {
        let client = self.client().await?;
        let (clock, endpoints) = (&self.context.env.clock, &self.context.site.peer.endpoints);
        let (sent, timeout) = (clock.now(), self.timeout.min(self.timeout_max));
        let request = ClientRequest::from(call).within(timeout);
        let answer = client
            .send_at(&endpoints[self.turn % endpoints.len()], &request)
            .await;
        let now = clock.now();
        if now.since(sent) > timeout * 3 / 4 {
            (self.timeout, self.slow_at) = (timeout * 2, now);
        } else if now.since(self.slow_at) > timeout * 4 {
            (self.timeout, self.slow_at) = ((timeout / 2).max(TIMEOUT_MIN), now);
        }
        // Also a refusal: a primary that has left the pair accepts writes without any lease.
        if !answer.as_ref().is_err_and(|error| error.retryable) {
            *base::sync::lock(&self.context.peer_heard) = now;
        }
        self.turn += usize::from(answer.is_err());
        O::Response::decode(&answer?.body)
    }

    /// The state of the site that has responded, if it is the other one of this pair.
    pub(crate) fn check_pair(&mut self, source: &SiteSource) -> Result<SiteState, Error> {
        let own = &self.context.site;
        if source.cluster_id != own.peer.cluster_id {
            self.turn += 1;
            return Err(conflict(format!(
                "another cluster responds for site {}: if that site was lost, keep the data of this one (`site failover`, `site remove`)",
                own.peer.name
            )));
        }
        let is_peer = |state: &SiteState| {
            state.pair == own.state.pair && (own.is_follower || source.lease_ms == own.lease_ms)
        };
        source.state.filter(is_peer).ok_or_else(|| {
            self.turn += 1;
            let verb = if own.is_follower { "follow" } else { "pair" };
            conflict(format!(
                "site {} is not paired with this one: run `site {verb}` again",
                own.peer.name
            ))
        })
    }

    /// As [`Peer::check_pair`], for a response that this standby wants to apply.
    pub(crate) fn check_primary(&mut self, source: &SiteSource) -> Result<SiteState, Error> {
        let (state, own) = (self.check_pair(source)?, &self.context.site);
        let (name, SiteState { role, epoch, .. }) = (&own.peer.name, state);
        if own.is_follower {
            crate::chain::check_source(own, state, source)?;
        } else if !role.is_active() || epoch != own.state.epoch {
            return Err(conflict(format!("site {name} is {role} in epoch {epoch}")));
        }
        let level = source.feature_level;
        let status = self.context.handle.subscribe_status();
        if level > status.borrow().feature_level {
            return Err(conflict(format!(
                "site {name} has feature level {level}: upgrade this site"
            )));
        }
        // Until then it would neither yield nor need a lease, so this site must not take over.
        if !state.has_standby && !own.is_follower {
            return Err(conflict(format!(
                "site {name} has not reached this site yet: see its `site status`"
            )));
        }
        Ok(state)
    }

    /// Checks and decodes keys or leases of the primary.
    pub(crate) fn feed(&mut self, answer: SiteFeedAnswer) -> Result<(SiteState, Feed), Error> {
        let state = self.check_primary(&answer.source)?;
        Ok((state, Feed::from_bytes(answer.into_data()?)?))
    }

    pub(crate) async fn client(&mut self) -> Result<Client, Error> {
        if let Some(client) = &self.client {
            return Ok(client.clone());
        }
        let Context {
            env,
            tasks,
            handle,
            site,
            ..
        } = self.context;
        let key = self.context.credentials(&handle.cluster()).await?.api_key;
        let authority = site.peer.authority.as_deref().map(str::parse).transpose();
        let options = Options {
            api_key: key.map(TokenText),
            authority: authority
                .map_err(|()| conflict("the peer's authority is invalid".to_owned()))?,
            connect_timeout: TIMEOUT_MIN,
            stream: "site".to_owned(),
            ..Options::default()
        };
        let client = Client::with_options(env, tasks, site.peer.endpoints.clone(), options);
        Ok(self.client.insert(client).clone())
    }
}

pub(crate) fn conflict(message: String) -> Error {
    Error::new(Code::Conflict, message)
}
