//! What a client does in one turn: a single request, or several that belong together.

use super::Host;
use super::http::Route;
use crate::keys::generator::Generator;
use crate::keys::history::{Api, Lease, Outcome, Reply, Request, Response, Role, branch};
use crate::keys::{Kind, prefix_end};
use api_types::Call;
use api_types::access::ApiKeyRequest;
use api_types::operations::{CloseSession, CreateApiKey, OpenSession};
use api_types::params::SESSION_ID;
use base::config::TokenText;
use base::sync::lock;
use base::types::SessionId;
use etcd::messages as pb;
use futures::future::join_all;
use scenarios::failure;
use std::sync::Arc;
use std::time::Duration;

/// Each request of a burst over HTTP needs a connection of its own.
const HTTP_BURST_MAX: u32 = 4;
/// With their previous values, four of these exceed a watch response of 1 MiB.
const BULK_KEYS: u32 = 6;
const BULK_VALUE_BYTES: usize = 130 << 10;
const RENEWAL_PERIOD_MAX: Duration = Duration::from_secs(3);

impl Host {
    pub(super) async fn run(self: Arc<Self>) {
        let config = &self.group.profile.config;
        if self.group.profile.starts_full {
            self.single(Kind::Fill, Api::Etcd).await;
        }
        while self.is_running() {
            self.step().await;
            let pause = self.draw(|draw| draw.within(config.pause.0..=config.pause.1));
            self.pause(pause * config.pause_factor(self.group.reporter.now()))
                .await;
        }
    }

    async fn step(self: &Arc<Self>) {
        if self.draw(|draw| draw.rare("other manager")) {
            *lock(&self.manager) = None;
        }
        let (kind, api) = self.draw(|draw| (draw.kind(), draw.api()));
        match kind {
            Kind::Lease => self.spawn(Host::hold_lease),
            Kind::Lock => self.start_election(),
            Kind::Pages => self.pages(api).await,
            Kind::Burst if self.group.target.managers().len() > 1 && self.option("chase") => {
                self.chase(api).await
            }
            Kind::Burst => self.burst(api).await,
            Kind::Session => self.session().await,
            Kind::Maintenance => self.maintenance().await,
            Kind::OtherLease if self.option("renew many") => self.spawn(Host::keep_alive),
            Kind::Invalid if self.group.profile.has_roles && self.option("anonymous") => {
                let kind = self.draw(|draw| draw.pick(&[Kind::Put, Kind::Range, Kind::LocalGet]));
                let operation = self.draw(|draw| draw.operation(kind, Api::Etcd, Role::Anonymous));
                self.send(operation, Route::Library).await;
            }
            _ => drop(self.single(kind, api).await),
        }
    }

    async fn single(&self, kind: Kind, api: Api) -> Outcome {
        let role = self.draw(Generator::role);
        let route = match kind {
            Kind::BoundedGet | Kind::LocalGet | Kind::Swap => Route::Direct(self.any_manager()),
            Kind::Insert => Route::LibrarySession,
            Kind::InsertTxn => Route::Direct(self.usual_manager()),
            // A reader may not open a session.
            _ if role != Role::Reader && (kind == Kind::SessionPut || self.option("session")) => {
                Route::LibrarySession
            }
            _ if self.option("direct") => Route::Direct(self.usual_manager()),
            _ => Route::Library,
        };
        self.send(self.draw(|draw| draw.operation(kind, api, role)), route)
            .await
    }

    /// Requests that arrive together share log entries, read batches and watch responses.
    async fn burst(&self, api: Api) {
        let count_max = if api == Api::Http {
            HTTP_BURST_MAX
        } else {
            self.group.profile.burst_max
        };
        let kinds = [
            Kind::Put,
            Kind::Txn,
            Kind::Get,
            Kind::Delete,
            Kind::Range,
            Kind::OtherLease,
        ];
        let (count, variety) =
            self.draw(|draw| (draw.within(2..=count_max), draw.within(1..=kinds.len())));
        let request = |_| self.single(self.draw(|draw| draw.pick(&kinds[..variety])), api);
        join_all((0..count).map(request)).await;
    }

    /// Reads right after a write, at a manager that may not have applied it yet. Only there does a
    /// read that skips the leader's confirmation differ from a linearizable one.
    async fn chase(&self, api: Api) {
        self.single(Kind::Put, api).await;
        let manager = self.any_manager();
        let others = [Kind::Get, Kind::Range, Kind::LocalGet, Kind::OtherLease];
        let other = self.draw(|draw| draw.pick(&others));
        let reads = [Kind::ReadTxn, Kind::ReadTxn, other]
            .into_iter()
            .map(|kind| {
                let operation = self.draw(|draw| draw.operation(kind, api, Role::Admin));
                self.send(operation, Route::Direct(manager.clone()))
            });
        join_all(reads).await;
    }

    /// Reads a range in growing pages, all at the revision of the first or at an old one.
    async fn pages(&self, api: Api) {
        let mut page = self.draw(|draw| {
            let (key, range_end) = draw.span();
            let revisions = [0, draw.revision()];
            pb::RangeRequest {
                key,
                range_end,
                limit: draw.within(1..=4),
                revision: draw.pick(&revisions),
                ..Default::default()
            }
        });
        let is_old = page.revision > 0;
        while let Outcome::Ok(response) = self
            .request(api, Request::Kv(pb::Operation::Range(page.clone())))
            .await
        {
            self.sometimes(if is_old {
                "a range was read at an old revision"
            } else {
                "a range was read page by page"
            });
            let Reply::Range {
                kvs, more: true, ..
            } = response.reply
            else {
                return;
            };
            let Some(last) = kvs.last() else { return };
            page.key = [&last.key[..], &[0]].concat().into();
            page.limit *= 2;
            if page.revision == 0 {
                page.revision = response.revision.unwrap_or(0);
            }
            if !self.pause_up_to(30).await {
                return;
            }
        }
    }

    pub(super) async fn grant(&self, api: Api) -> Option<Lease> {
        match self.single(Kind::Lease, api).await {
            Outcome::Ok(Response {
                reply: Reply::Lease(lease),
                ..
            }) => Some(lease),
            _ => None,
        }
    }

    async fn hold_lease(self: Arc<Self>) {
        // Few of etcd's leases, which last two seconds or more, expire within a short run.
        let api = if self.option("short lease") {
            Api::Http
        } else {
            self.draw(Generator::api)
        };
        let Some(lease) = self.grant(api).await else {
            return;
        };
        // Nobody overwrites this key, so its deletion shows when the lease has ended.
        let put = pb::PutRequest {
            key: format!("k{}-{:x}", lease.id % 2, lease.id).into(),
            value: self.draw(|draw| draw.value(0)),
            lease: lease.id,
            ..Default::default()
        };
        self.request(api, Request::Kv(pb::Operation::Put(put)))
            .await;
        for _ in 0..self.draw(|draw| draw.within(0..4)) {
            // Late renewals race with the expiry.
            let percent = self.draw(|draw| {
                let late = draw.within(85..115);
                draw.pick(&[5, 30, 60, late])
            });
            if !self
                .pause(lease.ttl.min(RENEWAL_PERIOD_MAX) * percent / 100)
                .await
            {
                return;
            }
            let api = self.draw(Generator::api);
            self.request(api, Request::Renew(lease)).await;
        }
    }

    async fn session(&self) {
        let Ok(opened) = self
            .call(Role::Admin, &Route::Library, Call::<OpenSession>::new())
            .await
        else {
            return;
        };
        let mut used = self.group.history.lock().sessions.clone();
        if used.iter().any(|(id, _)| *id == opened.id) {
            self.violation(failure!(Sessions, "two sessions have the id {}", opened.id));
        }
        self.write_twice(opened.id, 2).await;
        if matches!(self.write_twice(opened.id, 3).await, Outcome::Ok(_)) {
            let entry = (opened.id, self.group.reporter.now());
            self.group.history.lock().sessions.push(entry);
            used.push(entry);
        }
        // A number below that of an applied write stays stale, also after a restart or a restore.
        if !used.is_empty() {
            let (id, seq) = self.draw(|draw| (draw.pick(&used).0, draw.within(1..3)));
            self.write_in_vain(Role::Admin, id, seq).await;
        }
        let close = || Call::<CloseSession>::new().with(&SESSION_ID, opened.id);
        // A session belongs to its user, and so does its stored response.
        if self.draw(|draw| draw.roles.contains(&Role::Tenant)) {
            let seq = self.draw(|draw| draw.within(3..=4));
            self.write_in_vain(Role::Tenant, opened.id, seq).await;
            let closed = self.call(Role::Tenant, &Route::Library, close()).await;
            if closed.is_ok() {
                self.violation(failure!(Sessions, "a user closed the session of another"));
            }
        }
        if !self.option("abandoned session")
            && self
                .call(Role::Admin, &Route::Library, close())
                .await
                .is_ok()
        {
            self.write_in_vain(Role::Admin, opened.id, 4).await;
        }
    }

    /// Sends one write to two managers, at once or in turn. Both must give the same response.
    async fn write_twice(&self, session: SessionId, seq: u64) -> Outcome {
        let mut operation = self.draw(|draw| {
            let kind = draw.pick(&[Kind::Put, Kind::Swap, Kind::Delete, Kind::Txn, Kind::Lease]);
            draw.operation(kind, Api::Http, Role::Admin)
        });
        // Sessions do not store the responses of reads.
        if !self.is_running()
            || matches!(operation.request, Request::Kv(_)) && !operation.is_write()
        {
            return Outcome::Refused;
        }
        self.begin(&mut operation);
        let routes = [self.usual_manager(), self.any_manager()]
            .map(|manager| Route::Session(manager, session, seq));
        let [first, second] = routes
            .each_ref()
            .map(|route| Box::pin(self.send_http(&operation, route)));
        let outcomes = if self.option("concurrent retry") {
            futures::future::join(first, second).await
        } else {
            let first = first.await;
            if self.option("late retry") {
                self.pause_up_to(400).await;
            }
            (first, second.await)
        };
        let agree = match &outcomes {
            (Outcome::Ok(a), Outcome::Ok(b)) => {
                a.revision == b.revision
                    && (a.is_replayed || b.is_replayed)
                    && (a.reply == b.reply || a.is_partial || b.is_partial)
            }
            (Outcome::Ok(_), Outcome::Rejected(_)) | (Outcome::Rejected(_), Outcome::Ok(_)) => {
                false
            }
            _ => true,
        };
        if !agree {
            let (request, (a, b)) = (operation.request_text(), &outcomes);
            self.violation(failure!(
                Sessions,
                "a retry got another response: {request}\n  {a}\n  {b}"
            ));
        }
        let outcome = match outcomes {
            (first, Outcome::Refused)
            | (first @ (Outcome::Ok(_) | Outcome::Rejected(_)), Outcome::Unknown) => first,
            (_, second) => second,
        };
        self.finish(operation, outcome)
    }

    async fn write_in_vain(&self, role: Role, session: SessionId, seq: u64) {
        let put = self.draw(|draw| draw.operation(Kind::Put, Api::Http, role));
        let route = Route::Session(self.usual_manager(), session, seq);
        if self.is_running()
            && let outcome @ Outcome::Ok(_) = self.send(put, route).await
        {
            self.violation(failure!(
                Sessions,
                "session {session} accepted write {seq} of {role:?}: {outcome}"
            ));
        }
    }

    /// Writes so much in one revision that watch responses need fragments, and queues overflow.
    pub(super) async fn write_bulk(self: Arc<Self>) {
        self.pause_up_to(1_000).await;
        // A simulated link may be slow, so each value is sent once, and alone.
        let mut rewrites = Vec::new();
        for number in 0..BULK_KEYS {
            let put = self.draw(|draw| draw.puts("large-", number..=number, BULK_VALUE_BYTES));
            if self.is_running()
                && let Outcome::Ok(_) = self.request(Api::Etcd, Request::Kv(put)).await
            {
                rewrites.push(pb::Operation::Put(pb::PutRequest {
                    key: format!("large-{number}").into(),
                    ignore_value: true,
                    ..Default::default()
                }));
            }
        }
        let rewrite = pb::TxnRequest {
            success: branch(rewrites),
            ..Default::default()
        };
        let delete = pb::DeleteRangeRequest {
            key: "large-".into(),
            range_end: prefix_end(b"large-"),
            prev_kv: false,
        };
        for write in [
            pb::Operation::Txn(rewrite),
            pb::Operation::DeleteRange(delete),
        ] {
            self.request(Api::Etcd, Request::Kv(write)).await;
        }
    }

    /// Creates the API keys of the roles, and may revoke one while it is in use.
    pub(super) async fn manage_api_keys(self: Arc<Self>) {
        let mut revocations = Vec::new();
        for (role, user, grants) in [
            (Role::Tenant, "keys-tenant", "read:key/k0 operate:key/k1"),
            (Role::Reader, "keys-reader", "read:key/k read:key/lock-"),
        ] {
            let request = ApiKeyRequest {
                user: user.to_owned(),
                grants: grants.split(' ').map(str::to_owned).collect(),
                ttl_ms: None,
                member: None,
            };
            let call = Call::<CreateApiKey>::new().body(&request);
            if let Ok(created) = self.call(Role::Admin, &Route::Library, call).await {
                lock(&self.group.api_keys).insert(role, TokenText(created.key));
                self.draw(|draw| draw.roles.push(role));
                revocations.push(Request::RevokeApiKey(role, created.id));
            }
        }
        if !revocations.is_empty() && self.pause_up_to(5_000).await {
            self.request(Api::Http, self.draw(|draw| draw.pick(&revocations)))
                .await;
        }
    }
}
