//! `site seed`: gives a standby the keys of a backup of the site that it follows.

use crate::backups::Repository;
use crate::local;
use api_types::Call;
use api_types::operations::{ReadSiteKeys, SeedSite, ShowSite};
use api_types::site::{SeedRequest, SiteInfo, SiteKeysRequest};
use backup::archive::{ListedBackup, fetch_snapshot, list};
use backup::seed::Pages;
use base::error::Code;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use client::remote::{Error, Remote};
use kv::site::{Feed, Phase};
use rt::storage::Storage;
use std::sync::Arc;
use std::time::Duration;

/// How long a step is repeated, for example during an election. The standby waits for a minute.
const STEP_TIMEOUT: Duration = Duration::from_secs(45);
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const NEW_BACKUP: &str = "create a new one with `seaworthy backup create`";

pub struct Seeded {
    /// The name of the backup.
    pub backup: String,
    pub revision: u64,
    pub keys: u64,
    /// Later revisions that the standby has to read from its peer, at least.
    pub behind: u64,
}

/// The site of a cluster that can be seeded.
pub async fn standby_site(standby: &Remote) -> Result<SiteInfo, Error> {
    let (status, _) = standby.call(Call::<ShowSite>::new()).await?;
    let Some(site) = status.site.filter(|site| site.state.role.follows()) else {
        let hint = "select the standby with --context; a fenced site must rejoin first";
        return Err(Error::local("this cluster is not a standby", hint));
    };
    Ok(site)
}

/// Seeds `standby` from the backup called `name`, or from the newest one.
pub async fn seed(
    standby: &Remote,
    site: &SiteInfo,
    primary: &Remote,
    repository: &Repository,
    name: Option<String>,
) -> Result<Seeded, Error> {
    let storage = &repository.storage;
    let found = find(storage, name, site).await?;
    // Before the download, and again after it.
    let revision = found.manifest.map_err(local)?.revision.0;
    read_history(primary, site, revision).await?;
    let (dir, io_thread) = (repository.temp_dir()?, repository.io_thread());
    let path = dir.path().join("snapshot");
    let fetched = fetch_snapshot(storage, &io_thread, &found.object, &path).await;
    fetched.map_err(local)?;
    let pages = io_thread.run(move || Pages::write(&path)).await;
    let pages = Arc::new(pages.map_err(local)?.map_err(local)?);
    let (revision, keys, peer) = (pages.seed.revision, pages.seed.keys, &site.peer.name);
    let current = read_history(primary, site, revision).await?;
    if pages.seed.history_id != Some(current.history_id) {
        let message = format!("site {peer} has replaced its keys since this backup");
        return Err(Error::local(message, NEW_BACKUP));
    }

    send(standby, revision, None).await?;
    wait_for_staging(standby).await?;
    for number in 0..pages.count {
        let pages = Arc::clone(&pages);
        let page = io_thread.run(move || pages.read(number)).await;
        let page = Feed {
            batch: page.map_err(local)?.map_err(local)?,
            ..Feed::default()
        };
        send(standby, revision, Some(STANDARD.encode(page.to_bytes()))).await?;
    }
    Ok(Seeded {
        backup: found.object.name,
        revision,
        keys,
        behind: current.revision.saturating_sub(revision),
    })
}

/// The backup called `name` or the newest one, of the cluster that `site` follows.
async fn find(
    storage: &Storage,
    name: Option<String>,
    site: &SiteInfo,
) -> Result<ListedBackup, Error> {
    let usable = |backup: &ListedBackup| {
        let manifest = backup.manifest.as_ref().ok()?;
        let is_named = name.iter().all(|name| *name == backup.object.name);
        (is_named && manifest.cluster == site.peer.cluster_id).then_some(manifest.index)
    };
    let listed = list(storage).await.map_err(local)?.into_iter();
    let found = listed
        .filter(|backup| usable(backup).is_some())
        .max_by_key(usable);
    found.ok_or_else(|| {
        let (peer, cluster) = (&site.peer.name, site.peer.cluster_id);
        let named = name.map(|name| format!(" {name}")).unwrap_or_default();
        let message =
            format!("the storage has no backup{named} of site {peer} (cluster {cluster})");
        Error::local(message, "list the backups with `seaworthy backup ls`")
    })
}

/// Checks that the primary has the changes after `revision`, and returns its position.
async fn read_history(primary: &Remote, site: &SiteInfo, revision: u64) -> Result<Feed, Error> {
    let peer = &site.peer.name;
    let request = SiteKeysRequest {
        revision,
        ..SiteKeysRequest::default()
    };
    let answer = match primary
        .call(Call::<ReadSiteKeys>::new().body(&request))
        .await
    {
        Err(Error::Remote(error))
            if matches!(error.code, Code::Compacted | Code::FutureRevision) =>
        {
            let message = format!("site {peer} cannot continue this backup: {}", error.message);
            return Err(Error::local(message, NEW_BACKUP));
        }
        answer => answer?.0,
    };
    let source = answer.source;
    let is_current = source.state.is_some_and(|state| {
        (state.pair, state.epoch) == (site.state.pair, site.state.epoch)
            && (state.role.is_active() || source.synced_ms.is_some())
    });
    if source.cluster_id != site.peer.cluster_id || !is_current {
        let message = format!("site {} cannot follow the context {peer} now", site.name);
        return Err(Error::local(message, "see `seaworthy site status` on both"));
    }
    Ok(Feed::from_bytes(answer.into_data()?)?)
}

/// Waits until the standby has removed the keys of an unfinished copy.
async fn wait_for_staging(standby: &Remote) -> Result<(), Error> {
    let end = standby.clock.now().plus(STEP_TIMEOUT);
    let request = SiteKeysRequest::default().copying_after(Some(&[]));
    while standby.clock.now() < end {
        let (answer, _) = standby
            .call(Call::<ReadSiteKeys>::new().body(&request))
            .await?;
        if Feed::from_bytes(answer.into_data()?)?.phase() != Phase::Discarding {
            return Ok(());
        }
        standby.clock.sleep(RETRY_PAUSE).await;
    }
    let message = "the standby is still removing the keys of an earlier copy";
    Err(Error::local(message, "run this command again"))
}

/// Each step may be repeated.
async fn send(standby: &Remote, revision: u64, page_base64: Option<String>) -> Result<(), Error> {
    let end = standby.clock.now().plus(STEP_TIMEOUT);
    let request = SeedRequest {
        revision,
        page_base64,
    };
    loop {
        match standby.send(Call::<SeedSite>::new().body(&request)).await {
            Err(error)
                if (error.retryable || error.outcome_unknown) && standby.clock.now() < end =>
            {
                standby.clock.sleep(RETRY_PAUSE).await;
            }
            sent => return Ok(sent.map(drop)?),
        }
    }
}
