//! What `backup restore` and `cluster recover` print about the cluster that they have created.
//!
//! The host does the work, with the crate `restore`, and passes the result to these functions.

pub mod topics;

use crate::backups::loss::Loss;
use crate::cluster::args::Recover;
use crate::{CommandOutput, Error, table};
use access::AuthMode;
use backup::fetched::FetchedBackup;
use backup::restored::{self, Comparison, Created, Recovered, RecoveryOptions, Replayed};
use base::config::Config;
use base::types::{Index, Term};
use serde_json::{Value, json};
use stream::backup::{PartitionLoss, RestoredPartition};

/// API keys, and topics, that are listed after a restore.
const NAMES_SHOWN_MAX: usize = 20;

const LOSS_NOT_ACCEPTED: &str = "no cluster was created; to accept this loss, add --accept-loss\n";

/// The result of a restore of `backup` to the data directory of `config`.
pub fn restored(
    config: &Config,
    backup: &FetchedBackup,
    made: (Created, Vec<RestoredPartition>, Replayed),
    now_ms: u64,
) -> CommandOutput {
    let (created, partitions, replayed) = made;
    let loss = Loss::new(backup, replayed.entries, replayed.last_ms, now_ms);
    let log = describe_loss(backup, &loss, &partitions, &replayed);
    let mut json = to_json(&created, &partitions);
    loss.add_to(&mut json);
    json["archived_entries"] = json!(replayed.entries);
    json["last_write_ms"] = json!(replayed.last_ms);
    let mut text =
        summary(&created, &partitions) + &log + &next_steps(config, &created, &partitions);
    if !backup.manifest.volumes.is_empty() {
        let name = backup.manifest.object_name();
        text += &format!(
            "Tasks with lost volumes wait. When the workers have joined, run: seaworthy backup restore-volumes {name}\n"
        );
    }
    CommandOutput::new(json, text)
}

/// What `init --from-backup` says about the state that it has restored.
pub fn report(
    backup: &FetchedBackup,
    created: &Created,
    partitions: &[RestoredPartition],
    replayed: &Replayed,
    now_ms: u64,
) -> String {
    let loss = Loss::new(backup, replayed.entries, replayed.last_ms, now_ms);
    summary(created, partitions)
        + &describe_loss(backup, &loss, partitions, replayed)
        + "The data of stacks may be older or newer, as listed above.\n"
        + &access_warnings(created)
}

fn describe_loss(
    backup: &FetchedBackup,
    loss: &Loss,
    partitions: &[RestoredPartition],
    replayed: &Replayed,
) -> String {
    let mut log = match replayed.entries {
        0 => "The state is that of the backup.\n".to_owned(),
        count => format!(
            "{count} archived entries follow the backup. The last write is from {}.\n",
            table::time(replayed.last_ms)
        ),
    };
    if let Some(gap) = &backup.topics.archive_gap {
        log += &format!("WARNING: topics are restored only up to a gap in their archive: {gap}.\n");
    }
    log += &format!("Lost: {}.\n", loss.describe());
    if loss.discarded_entries > 0 {
        log += &format!(
            "The storage has {} later entries, which cover {} s. This restore discards them; they stay in the storage.\n",
            loss.discarded_entries,
            loss.discarded_ms.div_ceil(1000)
        );
    }
    let missing = "they were left out, or created after the backup";
    log += &topics::losses(partitions, missing);
    if backup
        .manifest
        .topics
        .as_ref()
        .is_some_and(|topics| !topics.left_out.is_empty())
    {
        log += "To restore a topic that this backup skipped from an older one, run in the new \
         cluster: seaworthy backup restore-topic NAME --replace\n";
    }
    log
}

pub fn recovery_options(flags: &Recover) -> RecoveryOptions {
    RecoveryOptions {
        dirs: flags.paths(),
        creates_cluster: flags.yes,
        accepts_loss: flags.accept_loss,
        record,
    }
}

/// What the new data directory keeps about the recovery.
fn record(
    source: &Comparison,
    created: &Created,
    losses: &[PartitionLoss],
    unusable: &[String],
) -> String {
    let mut record = comparison_json(source);
    record["cluster_id"] = json!(created.cluster);
    record["restored_from"] = json!(created.from);
    record["partition_losses"] = topics::losses_json(losses);
    record["unusable_replicas"] = json!(unusable);
    format!("{record:#}\n")
}

/// The result of a recovery to the data directory of `config`.
pub fn recovered(
    config: &Config,
    flags: &Recover,
    made: (Comparison, Option<Recovered>),
) -> CommandOutput {
    let (source, recovered) = made;
    let (mut json, mut text) = (comparison_json(&source), comparison(&source));
    if !flags.yes {
        text += "no cluster was created; to create it, add --yes\n";
        return CommandOutput::new(json, text);
    }
    let Some(recovered) = recovered else {
        return CommandOutput::of_check(json, text + LOSS_NOT_ACCEPTED, false);
    };
    json["partition_losses"] = topics::losses_json(&recovered.losses);
    json["unusable_replicas"] = json!(recovered.unusable);
    let unusable = recovered.unusable.iter();
    let mut losses: String = unusable.map(|why| format!("not usable: {why}\n")).collect();
    let missing =
        "no usable replica found in these directories; also pass any damaged-* subdirectories";
    losses += &topics::describe_losses(&recovered.losses, missing);
    let Some((created, partitions)) = recovered.cluster else {
        return CommandOutput::of_check(json, text + &losses + LOSS_NOT_ACCEPTED, false);
    };
    json["created"] = to_json(&created, &partitions);
    text += &summary(&created, &partitions);
    text += &topics::remote_storage(&partitions, &created);
    text += &losses;
    let file = recovered.record_file;
    text += &format!("What may be lost is recorded in {}.\n", file.display());
    text += &next_steps(config, &created, &partitions);
    CommandOutput::new(json, text)
}

/// The logs in the directories, and what may be lost.
fn comparison(source: &Comparison) -> String {
    let rows = source
        .candidates
        .iter()
        .enumerate()
        .map(|(place, candidate)| {
            let (Term(term), Index(index)) = candidate.last;
            vec![
                candidate.dir.display().to_string(),
                match candidate.member.0 {
                    0 => "unknown".to_owned(),
                    id => id.to_string(),
                },
                term.to_string(),
                index.to_string(),
                candidate.committed.to_string(),
                if place == 0 { "best" } else { "-" }.to_owned(),
            ]
        });
    let heading = [
        "directory",
        "member",
        "last term",
        "last entry",
        "committed",
        "choice",
    ];
    let mut text = table::table(&heading, rows);
    let best = &source.candidates[0];
    if let Some(why) = &best.damage {
        text += &format!(
            "corrupt: {}: {why}. Using its newest intact store or snapshot, and its log up to \
             the corruption\n",
            best.dir.display()
        );
    }
    for (dir, why) in &source.unusable {
        text += &format!("not usable: {}: {why}\n", dir.display());
    }
    text + &format!("\n{}\n", loss(source))
}

const TOPICS: &str = "Each topic partition has its own quorum. With --yes, this command lists \
    those that may have lost records, and asks for --accept-loss.";

fn loss(source: &Comparison) -> String {
    let (given, voters) = (source.candidates.len(), source.voters.len());
    let Some(loss) = source.possible_loss else {
        return format!(
            "These logs are from a quorum of the {voters} voters: no acknowledged write to \
             keys or services is lost, if they are the current disks, not older copies. \
             {TOPICS}"
        );
    };
    let cause = match source.candidates[0].damage {
        Some(_) => "the best directory has no intact log".to_owned(),
        None => format!("{given} of {voters} voters are not a quorum"),
    };
    let mut text = format!(
        "WARNING: {cause}. Acknowledged writes after entry {} may be lost: it is the last one that the best log knows to be committed",
        loss.after
    );
    if loss.after_ms != 0 {
        text += &format!(" ({})", table::time(loss.after_ms));
    }
    if loss.uncertain_entries > 0 {
        text += &format!(
            ". Its {} later entries are applied, but the missing managers may have committed others in their place",
            loss.uncertain_entries
        );
    }
    if given + source.unusable.len() < voters {
        text += ". Look for the data directories of the other managers first";
    }
    text + &format!(". {TOPICS}")
}

fn comparison_json(source: &Comparison) -> Value {
    let candidates = source.candidates.iter().map(|candidate| {
        json!({
            "dir": candidate.dir, "cluster": candidate.cluster, "member": candidate.member,
            "last_term": candidate.last.0, "last_index": candidate.last.1, "committed": candidate.committed,
            "damage": candidate.damage,
        })
    });
    let unusable = source.unusable.iter();
    let unusable = unusable.map(|(dir, why)| json!({ "dir": dir, "reason": why }));
    let loss = source.possible_loss.map(|loss| {
        json!({
            "after_index": loss.after, "after_ms": loss.after_ms,
            "uncertain_entries": loss.uncertain_entries,
        })
    });
    json!({
        "directories": candidates.collect::<Vec<Value>>(),
        "unusable": unusable.collect::<Vec<Value>>(),
        "voters": source.voters,
        "majority": source.possible_loss.is_none(),
        "possible_loss": loss,
    })
}

fn summary(created: &Created, partitions: &[RestoredPartition]) -> String {
    let (secrets, readable) = created.secrets;
    let secrets = match (secrets, readable) {
        (0, _) => "none".to_owned(),
        (count, true) => count.to_string(),
        (count, false) => format!("{count}, but their values are lost: set them again"),
    };
    let from = &created.from;
    let api_keys = created.api_keys.iter();
    let api_keys: Vec<String> = api_keys
        .map(|(id, user)| format!("{id} ({user})"))
        .collect();
    table::pairs(&[
        ("new cluster", created.cluster.to_string()),
        (
            "from",
            format!("entry {} of cluster {}", from.index, from.cluster),
        ),
        ("keys", created.keys.to_string()),
        ("secrets", secrets),
        ("topics", listed(&topics::names(partitions))),
        ("first entry", (created.position.0.0 + 1).to_string()),
        ("auth", created.auth.to_string()),
        ("valid API keys", listed(&api_keys)),
    ])
}

/// The first of these names, or `none`.
fn listed(names: &[String]) -> String {
    let mut shown = names.to_vec();
    shown.truncate(NAMES_SHOWN_MAX);
    match names.len().saturating_sub(NAMES_SHOWN_MAX) {
        0 => {}
        more => shown.push(format!("and {more} more")),
    }
    if shown.is_empty() {
        "none".to_owned()
    } else {
        shown.join(", ")
    }
}

fn next_steps(config: &Config, created: &Created, partitions: &[RestoredPartition]) -> String {
    let mut text = format!(
        "\nStart manager {} with this configuration. Do not start managers of the old cluster.\n",
        config.name
    );
    let others = created.members[1..].iter();
    let others: Vec<&str> = others.map(|member| member.name.as_str()).collect();
    if !others.is_empty() {
        let names = others.join(", ");
        text += &format!(
            "Then start {names} with empty data directories: they copy the state and become voters.\n"
        );
    }
    if !partitions.is_empty() {
        text += "Only this manager has the topics, until `seaworthy topic ls` shows no missing replicas.\n";
        if config.listen.kafka.is_none() {
            text += "WARNING: it serves and replicates them only if `listen.kafka` is set.\n";
        }
    }
    if !created.from.adopts_workers {
        text += "Workers of the old cluster keep their tasks until you run: seaworthy backup adopt --yes\n";
    }
    text + &access_warnings(created)
}

fn access_warnings(created: &Created) -> String {
    let mut text = String::new();
    if !created.api_keys.is_empty() {
        text += "API keys that were revoked after this state are valid again. Revoke them: seaworthy api-key revoke KEY\n";
    }
    if created.auth != AuthMode::Required {
        text += "WARNING: the restored state does not require authentication, so anyone who can reach \
         the cluster controls it. To change that: seaworthy cluster auth required\n";
    }
    text
}

fn to_json(created: &Created, partitions: &[RestoredPartition]) -> Value {
    json!({
        "cluster_id": created.cluster,
        "index": created.position.0,
        "members": created.members,
        "keys": created.keys,
        "secrets": created.secrets.0,
        "secrets_readable": created.secrets.1,
        "auth": created.auth,
        "partitions": topics::to_json(partitions),
        "api_keys": created.api_keys.iter().map(|(id, _)| id).collect::<Vec<_>>(),
        "restored_from": created.from,
    })
}

pub fn failed(error: restored::Error) -> Error {
    Error::local(error.message, error.hint)
}
