//! A client that holds leases, a session and revisions of the old cluster, and goes on with them in
//! the new one. Each must still mean what it meant, or be refused.

use super::Run;
use super::checks::Promise;
use api_types::Call;
use api_types::kv::PutAnswer;
use api_types::operations::{PutKey, RevokeLease};
use api_types::params::{KEY, LEASE, LEASE_ID, SEQ, SESSION};
use base::error::{Code, Error};
use base::types::{LeaseId, Revision, SessionId};
use bytes::Bytes;
use client::{Client, Options, Range, ReadOptions, WriteOptions};
use rt::TaskGroup;
use scenarios::{Failure, failure};
use std::time::Duration;

/// Longer than any run.
const LEASE_MS: u64 = 600_000;

/// A key with a lease of its own, which the old cluster has acknowledged.
#[derive(Clone, Debug)]
pub(super) struct Claim {
    request: Request,
    index: u64,
    revision: Revision,
    acknowledged: Duration,
}

#[derive(Clone, Debug)]
struct Request {
    lease: LeaseId,
    session: SessionId,
    seq: u64,
}

impl Request {
    fn key(&self) -> Bytes {
        format!("held/{}", self.seq).into()
    }

    async fn send(&self, client: &Client) -> Result<PutAnswer, Error> {
        let call = Call::<PutKey>::new()
            .with(&KEY, self.key())
            .with(&LEASE, self.lease)
            .with(&SESSION, self.session)
            .with(&SEQ, self.seq);
        client.call(call.body(&self.key())).await
    }
}

/// Makes claims until the operator creates a new cluster.
pub(super) async fn claim_repeatedly(run: Run) {
    let tasks = TaskGroup::default();
    let (client, mut session) = (connect(&run, "holder", &tasks), None);
    for seq in 1.. {
        let claim = claim(&run, &client, &mut session, seq).await;
        if run.state().has_new_cluster {
            break;
        }
        match claim {
            Ok(claim) => run.state().claims.push(claim),
            Err(error) if error.code == Code::SessionUnknown => session = None,
            Err(_) => {}
        }
        run.pause(300..900).await;
    }
    tasks.stop().await;
}

async fn claim(
    run: &Run,
    client: &Client,
    session: &mut Option<SessionId>,
    seq: u64,
) -> Result<Claim, Error> {
    let session = match *session {
        Some(session) => session,
        None => *session.insert(client.open_session().await?),
    };
    let request = Request {
        lease: client.grant_lease(LEASE_MS).await?.id,
        session,
        seq,
    };
    let place = request.send(client).await?.place;
    Ok(Claim {
        request,
        index: place.index.0,
        revision: place.revision,
        acknowledged: run.now(),
    })
}

fn connect(run: &Run, host: &str, tasks: &TaskGroup) -> Client {
    let options = Options {
        timeout: Duration::from_secs(5),
        sessions: false,
        ..run.cluster.access.client_options()
    };
    run.cluster.client(host, tasks, options)
}

/// Uses the last claims that were promised, and the last one of all, in the new cluster.
pub(super) async fn check(run: &Run, promise: Promise) -> Result<(), Failure> {
    let claims = std::mem::take(&mut run.state().claims);
    let last_entry = promise.chosen_entry.max(promise.printed_entry);
    let is_promised =
        |claim: &Claim| claim.acknowledged < promise.before || claim.index <= last_entry;
    let (promised, later) = claims.split_at(claims.partition_point(is_promised));
    let tasks = TaskGroup::default();
    let client = connect(run, "holder-again", &tasks);
    for claim in promised.iter().rev().take(2).chain(later.last()) {
        let used = use_again(run, &client, claim, is_promised(claim)).await;
        used.map_err(|what| failure!(OldClients, "old_client_misled: {what}: {claim:?}"))?;
    }
    tasks.stop().await;
    Ok(())
}

async fn use_again(
    run: &Run,
    client: &Client,
    claim: &Claim,
    is_promised: bool,
) -> Result<(), String> {
    let (key, lease) = (claim.request.key(), claim.request.lease);
    let read = || async {
        let found = client.get(&key, ReadOptions::default()).await;
        let found = found.map_err(|error| format!("reading the key: {error}"))?;
        Ok::<_, String>(found.map(|found| (found.record.mod_revision, found.record.lease)))
    };
    let from = Some(Revision(claim.revision.0 + 1));
    let watching = async { client.watch(&Range::All, from).await?.next().await };
    match watching.await {
        Err(error) if error.code == Code::Compacted => {}
        other => return Err(format!("a watch continues with {other:?}")),
    }
    let found = read().await?;
    if found.is_none() && !is_promised {
        run.recorder
            .sometimes("a client relied on a write that a restore had lost");
        let unchanged = WriteOptions {
            if_mod_revision: Some(claim.revision),
            ..WriteOptions::default()
        };
        return match client.put(&key, "again", unchanged).await {
            Ok(_) => Err("a lost revision meets a condition".to_owned()),
            Err(_) => Ok(()),
        };
    }
    match claim.request.send(client).await {
        Ok(answer) if answer.place.replayed && answer.place.revision == claim.revision => {
            run.recorder
                .sometimes("a restored session repeated its response");
        }
        Err(error) if error.code == Code::SessionStale => {
            run.recorder
                .sometimes("a restored session refused an old request");
        }
        // The limit of sessions may have ended it.
        Err(error) if error.code == Code::SessionUnknown => {}
        other => return Err(format!("its repetition gets {other:?}")),
    }
    let found = [found, read().await?];
    if found != [Some((claim.revision, lease)); 2] {
        return Err(format!("around its repetition, the key has {found:?}"));
    }
    let kept = client.keep_lease(lease).await;
    kept.map_err(|error| format!("renewing the lease: {error}"))?;
    let revoked = client
        .call(Call::<RevokeLease>::new().with(&LEASE_ID, lease))
        .await;
    revoked.map_err(|error| format!("revoking the lease: {error}"))?;
    match read().await? {
        Some(_) => Err("the key outlives its lease".to_owned()),
        None => Ok(()),
    }
}
