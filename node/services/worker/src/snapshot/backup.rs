//! Serves the requests of a backup ([`worker_protocol::segments`]).
//!
//! A local volume is a tar archive, which `changes` reads. A replicated one is a block image, which
//! the storage process reads.

use super::session::{Phase, Session};
use super::{Snapshots, WAIT_MAX, WAITING_IDLE_MAX};
use crate::transfer::{api_error, interrupted};
use base::error::{Code, Error};
use base::sync::lock;
use bytes::Bytes;
use prost::Message;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use worker_protocol::segments::{Action, Listing, Pass, Request};
use worker_protocol::volume::Progress;
use xxhash_rust::xxh3::xxh3_64_with_seed;

impl Snapshots {
    /// The response is empty while the work is not done, and the caller repeats its request.
    pub(crate) async fn serve_segments(
        &self,
        name: String,
        session: u64,
        request: Request,
    ) -> Result<(Progress, Bytes), Error> {
        let session = self.session(session)?;
        session.is_backup.store(true, Ordering::Relaxed);
        if let Some(Action::Release(())) = request.action {
            return release(&session, name, &request)
                .await
                .map(|()| Default::default());
        }

        let phase = match request.pass() {
            Pass::Live => session.phase.borrow().clone(),
            Pass::Final => session.await_snapshot().await,
        };
        let pause_ms = match (request.pass(), phase) {
            (_, Phase::Failed(error)) => return Err(error),
            (Pass::Live, Phase::Collecting) => 0,
            (Pass::Live, _) => return Err(api_error(&interrupted())),
            (Pass::Final, Phase::Ready { pause_ms } | Phase::Complete { pause_ms }) => pause_ms,
            (Pass::Final, phase) => {
                let progress = Progress {
                    is_frozen: matches!(phase, Phase::Freezing),
                    ..Progress::default()
                };
                return Ok((progress, Bytes::new()));
            }
        };

        let is_listing = matches!(request.action, Some(Action::List(_)));
        let is_replicated = lock(&session.replicated).contains_key(&name);
        let mut response = if is_replicated {
            serve_image(&session, &name, &request).await?
        } else {
            self.serve_files(&session, name, request).await?
        };
        if is_listing
            && !response.is_empty()
            && let Ok(listing) = Listing::decode(response.clone())
        {
            response = Listing {
                pause_ms,
                ..listing
            }
            .encode_to_vec()
            .into();
        }
        Ok((Progress::default(), response))
    }

    /// Takes the snapshot, and returns the pause in milliseconds.
    pub(super) async fn take_for_backup(&self, session: &Arc<Session>) -> io::Result<u64> {
        let dirs = self.hold_mounts(session).await?;
        let has_local_volumes = lock(&session.replicated).len() < dirs.len();
        if has_local_volumes && !session.is_dump {
            // This shortens the sync during the pause.
            session.sync_mounts().await?;
            let _turn = self.turn.lock().await;
            return self.freeze(session, &dirs).await;
        }

        // Local files that are the same before and after this belong to the same instant.
        self.snapshot_replicated(session).await?;
        let comparing = session.for_each(|session, archive| {
            archive.final_pass_unfrozen(&|_| session.check_idle(WAITING_IDLE_MAX))?;
            archive.seal()
        });
        comparing.await.map(|()| 0)
    }

    /// The sync gives the images what was written without an fsync before the backup began.
    pub(super) async fn snapshot_replicated(&self, session: &Arc<Session>) -> io::Result<()> {
        let volumes = lock(&session.replicated).clone();
        if volumes.is_empty() {
            return Ok(());
        }

        session.sync_mounts().await?;
        let images = self.mounts.snapshot_images(&volumes).await;
        *lock(&session.images) = Some(Arc::new(images.map_err(io::Error::other)?));
        lock(&session.holds).clear();
        Ok(())
    }

    async fn serve_files(
        &self,
        session: &Arc<Session>,
        name: String,
        request: Request,
    ) -> Result<Bytes, Error> {
        // Another copy of the volume may have other files with the same inodes and timestamps.
        let seed = xxh3_64_with_seed(name.as_bytes(), self.seed);
        let serving = session.run(move |session, archives| {
            let archive = archives.get_mut(&name).ok_or_else(interrupted)?;
            archive.serve_segments(request, seed, session.clock.wall_ms())
        });

        // The job goes on after a timeout, and the repeated request gets its result.
        match self.clock.timeout(WAIT_MAX, serving).await {
            Ok(served) => served.map_err(|error| api_error(&error)),
            Err(_) => Ok(Bytes::new()),
        }
    }
}

async fn serve_image(session: &Session, name: &str, request: &Request) -> Result<Bytes, Error> {
    if request.pass() == Pass::Live {
        let listing = Listing {
            is_last: true,
            image_bytes: Some(0),
            ..Listing::default()
        };
        return Ok(listing.encode_to_vec().into());
    }

    let images = lock(&session.images).clone();
    let images = images.ok_or_else(|| api_error(&interrupted()))?;
    let served = images.serve(name, request).await;
    served.map_err(|why| Error::new(Code::Conflict, why))
}

/// The session ends when all its volumes are released.
async fn release(session: &Arc<Session>, name: String, request: &Request) -> Result<(), Error> {
    let images = lock(&session.images).clone();
    if let Some(images) = images {
        // It fails for a local volume, and for a snapshot that has ended already.
        images.serve(&name, request).await.ok();
    }

    let releasing = session.run(move |session, archives| {
        archives.get_mut(&name).ok_or_else(interrupted)?.finish();
        lock(&session.replicated).remove(&name);
        Ok(archives.values().all(|archive| archive.is_complete()))
    });
    if releasing.await.map_err(|error| api_error(&error))? {
        session.phase.send_if_modified(|phase| {
            let is_unused = matches!(phase, Phase::Collecting);
            if is_unused {
                *phase = Phase::Failed(api_error(&interrupted()));
            }
            is_unused
        });
    }
    Ok(())
}
