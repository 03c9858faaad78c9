//! Exports what a fenced site has and the new primary may lack. `docs/operate/site-failover.md`
//! has the format.

use super::export_topics::{self, put_bytes};
use api_types::Call;
use api_types::operations::{ReadSiteCatalog, ReadSiteKeys, ReadSiteObjects};
use api_types::site::{
    Failover, OBJECTS_MAX, SiteCatalogRequest, SiteInfo, SiteKeysRequest, SiteObjectsRequest,
};
use client::remote::{Error, Remote};
use kv::command::KeyValue;
use kv::site::Feed;
use serde_json::{Value, json};

/// Largest export, bytes: it is built in memory.
const EXPORT_BYTES_MAX: usize = 1 << 30;

struct Export<'a> {
    remote: &'a Remote,
    lines: String,
    /// Number of lines about keys.
    changes: u64,
}

pub struct Exported {
    /// The content of the file.
    pub lines: String,
    /// Revisions that the new primary lacks.
    pub revisions: u64,
    /// Number of lines about keys.
    pub changes: u64,
    /// Number of records of topics.
    pub records: u64,
    /// Ranges of offsets in which retention or compaction may have removed records.
    pub gaps: u64,
    /// The last revision whose history is missing, if the new primary lacks it too.
    pub compacted_until: Option<u64>,
}

/// Reads the export from the fenced site `remote`. `primary` is needed if topics are followed.
pub async fn read(
    remote: &Remote,
    site: &SiteInfo,
    failover: Failover,
    primary: Option<&Remote>,
) -> Result<Exported, Error> {
    let takeover = match primary {
        Some(primary) => Some(export_topics::takeover(primary, failover).await?),
        None => None,
    };
    let mut export = Export {
        remote,
        lines: String::new(),
        changes: 0,
    };
    let first = export
        .read(SiteKeysRequest::default().copying_after(Some(&[])))
        .await?;
    let (after, history_after) = (failover.revision, first.compacted.max(failover.revision));
    let revisions = first.revision.saturating_sub(after);
    export.add(&json!({
        "type": "header",
        "site": site.name,
        "failover": failover,
        "last_revision": first.revision,
        "history_after": history_after,
    }))?;
    if history_after > after {
        export
            .add_current_keys(first, after + 1..=history_after)
            .await?;
    }
    // A follower that was fenced for a service or a secret may not have reached that revision.
    if revisions > 0 {
        export.add_history(history_after).await?;
    }
    export.add_objects().await?;
    let (mut records, mut gaps) = (0, 0_u64);
    if let Some(takeover) = &takeover {
        let mut add = |line: &Value| {
            gaps += u64::from(line["type"] == "gap");
            export.add(line)
        };
        records = export_topics::export(remote, takeover, &mut add).await?;
    }
    let Export { lines, changes, .. } = export;
    let compacted_until = (history_after > after).then_some(history_after);
    Ok(Exported {
        lines,
        revisions,
        changes,
        records,
        gaps,
        compacted_until,
    })
}

impl Export<'_> {
    async fn read(&self, request: SiteKeysRequest) -> Result<Feed, Error> {
        let request = SiteKeysRequest {
            bytes_max: 1 << 20,
            ..request
        };
        let (answer, _) = self
            .remote
            .call(Call::<ReadSiteKeys>::new().body(&request))
            .await?;
        Ok(Feed::from_bytes(answer.into_data()?)?)
    }

    /// Adds the keys whose last change is in `revisions`, starting with those of `page`.
    async fn add_current_keys(
        &mut self,
        mut page: Feed,
        revisions: std::ops::RangeInclusive<u64>,
    ) -> Result<(), Error> {
        loop {
            let keys = &page.batch.keys;
            for key in keys
                .iter()
                .filter(|key| revisions.contains(&key.kv.mod_revision))
            {
                self.add_key(&key.kv, false, None)?;
            }
            let Some(last) = keys.last().filter(|_| !page.batch.ends_copy) else {
                return Ok(());
            };
            let request = SiteKeysRequest {
                revision: page.revision,
                ..SiteKeysRequest::default()
            };
            page = self.read(request.copying_after(Some(&last.kv.key))).await?;
        }
    }

    async fn add_history(&mut self, after: u64) -> Result<(), Error> {
        let mut request = SiteKeysRequest {
            revision: after,
            ..SiteKeysRequest::default()
        };
        loop {
            let Feed {
                revision, batch, ..
            } = self.read(request.clone()).await?;
            if batch.revision > request.revision {
                (request.revision, request.held_events) = (batch.revision, 0);
            }
            for event in &batch.events {
                self.add_key(&event.kv, event.deleted, Some(event.time_ms))?;
                request.held_events += u32::from(event.kv.mod_revision > batch.revision);
            }
            if batch.revision == revision {
                return Ok(());
            }
        }
    }

    /// Adds all services and the names of all secrets: they have no history.
    async fn add_objects(&mut self) -> Result<(), Error> {
        let call = Call::<ReadSiteCatalog>::new().body(&SiteCatalogRequest::default());
        let (catalog, _) = self.remote.call(call).await?;
        let names: Vec<String> = catalog.objects.unwrap_or_default().into_keys().collect();
        for names in names.chunks(OBJECTS_MAX) {
            let request = SiteObjectsRequest {
                names: names.to_vec(),
                public_key: None,
            };
            let (found, _) = self
                .remote
                .call(Call::<ReadSiteObjects>::new().body(&request))
                .await?;
            for (name, secret) in found.secrets {
                let (version, time_ms) = (secret.version, secret.updated_ms);
                self.add(&json!({ "type": "secret", "name": name, "version": version, "time_ms": time_ms }))?;
            }
            for (name, spec) in found.services {
                self.add(&json!({ "type": "service", "name": name, "spec": spec }))?;
            }
        }
        Ok(())
    }

    fn add_key(
        &mut self,
        kv: &KeyValue,
        is_deleted: bool,
        time_ms: Option<u64>,
    ) -> Result<(), Error> {
        let kind = if is_deleted { "delete" } else { "put" };
        let mut line = json!({ "type": kind, "revision": kv.mod_revision, "time_ms": time_ms });
        put_bytes(&mut line, "key", Some(&kv.key));
        put_bytes(&mut line, "value", (!is_deleted).then_some(&kv.value));
        if kv.lease != 0 {
            line["lease"] = json!(kv.lease);
        }
        self.changes += 1;
        self.add(&line)
    }

    fn add(&mut self, line: &Value) -> Result<(), Error> {
        self.lines += &format!("{line}\n");
        let hint = "save this site with `seaworthy backup create`, then rejoin with --discard";
        if self.lines.len() <= EXPORT_BYTES_MAX {
            Ok(())
        } else {
            Err(Error::local("the export is larger than 1 GiB", hint))
        }
    }
}
