//! Exports what a fenced site has and the new primary may lack. `docs/operate/sites.md` has the
//! format.

use crate::context::{CommandOutput, Context, HostCommand};
use crate::exit::Error;
use crate::remote::Remote;
use crate::sites::topics as site_topics;
use api_types::Call;
use api_types::operations::{ReadSiteCatalog, ReadSiteKeys, ReadSiteObjects};
use api_types::site::{
    Failover, OBJECTS_MAX, SiteCatalogRequest, SiteInfo, SiteKeysRequest, SiteObjectsRequest,
};
use api_types::site_topics::TopicCopies;
use api_types::text::to_text;
use base::config::TokenText;
use serde_json::{Value, json};
use state::command::KeyValue;
use state::site::Feed;

/// Largest export, bytes: it is built in memory.
const EXPORT_BYTES_MAX: usize = 1 << 30;

struct Export<'a> {
    remote: &'a Remote,
    lines: String,
    /// Number of lines about keys.
    changes: u64,
}

/// Writes the file, and returns when it is durable. `takeover` is what the new primary has of the
/// followed topics, if there are any.
pub(crate) async fn write(
    path: String,
    site: &SiteInfo,
    failover: Failover,
    takeover: Option<TopicCopies>,
    remote: &Remote,
    context: &Context,
) -> Result<CommandOutput, Error> {
    if path == "-" || context.read_if_exists(&path)?.is_some() {
        return Err(Error::usage(
            format!("{path} is not a new file"),
            "choose another name",
        ));
    }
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
    export.add_history(history_after).await?;
    export.add_objects().await?;
    let (mut records, mut gaps) = (0, 0_u64);
    if let Some(takeover) = &takeover {
        let mut add = |line: &Value| {
            gaps += u64::from(line["type"] == "gap");
            export.add(line)
        };
        records = site_topics::export(remote, takeover, &mut add).await?;
    }
    let Export { lines, changes, .. } = export;
    let mut text =
        format!("{revisions} revisions were lost; {changes} changes of keys exported to {path}\n");
    if takeover.is_some() {
        text += &format!("{records} records of topics may be lost, and are in the file, too\n");
    }
    if gaps > 0 {
        text += "retention or compaction may have removed lost records: see the lines `gap`\n";
    }
    if history_after > after {
        text += &format!(
            "the history up to revision {history_after} was compacted: its deletions and overwritten values are missing\n"
        );
    }
    let json = json!({ "export": path, "lost_revisions": revisions, "changes": changes, "records": records, "is_complete": history_after == after && gaps == 0 });
    context
        .host(HostCommand::SavePrivate {
            path,
            text: TokenText(lines),
        })
        .await?;
    Ok(CommandOutput { json, text })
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
        let value = (!is_deleted).then_some(("value", &kv.value));
        for (name, bytes) in [("key", &kv.key)].into_iter().chain(value) {
            match to_text(bytes) {
                (Some(text), _) => line[name] = json!(text),
                (_, base64) => line[format!("{name}_base64")] = json!(base64),
            }
        }
        if kv.lease != 0 {
            line["lease"] = json!(kv.lease);
        }
        self.changes += 1;
        self.add(&line)
    }

    fn add(&mut self, line: &Value) -> Result<(), Error> {
        self.lines += &format!("{line}\n");
        let hint = "save this site with `seaworthy backup create`, then rejoin with --discard";
        match self.lines.len() <= EXPORT_BYTES_MAX {
            true => Ok(()),
            false => Err(Error::local("the export is larger than 1 GiB", hint)),
        }
    }
}
