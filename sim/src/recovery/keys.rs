//! The operator replaces the recovery key, perhaps while the archiver runs. The old key must open
//! nothing that is later, and the new one everything.

use super::backups::Operator;
use super::claims::current_state;
use super::storage::entries;
use super::{run, run_until};
use crate::cluster::shell::{KEY_FILE, STORAGE};
use crate::run::ending::eventually;
use scenarios::{Failure, failure};
use secrets::recovery::RecoveryKey;

pub(super) async fn replace(operator: &Operator, has_archiver: bool) -> Result<(), Failure> {
    let (source, storage) = (&operator.source, &operator.storage);
    let old_key = operator.recovery_keys().concat();

    let mut replaced = Err(failure!("the archiver has exited"));
    let replacing = async { replaced = replace_and_back_up(operator, has_archiver).await };
    if has_archiver {
        let line = format!("backup archive {STORAGE} --interval 100ms");
        run_until(source, &operator.shell(), &line, replacing)
            .await
            .ok();
    } else {
        replacing.await;
    }
    let replaced_at = replaced?;

    // The storage has a copy of each key that the old recovery key opens, named by its id.
    let old_public = RecoveryKey::parse(&old_key)?.pair().public();
    for name in [storage.backups(), storage.names(".log")].concat() {
        let is_open = storage
            .key_of(&name)
            .is_none_or(|id| !storage.names(&format!("{old_public}/{id:016x}")).is_empty());
        if is_open && entries(&name).0 >= replaced_at {
            return Err(failure!(NoPlaintextSecrets, "old_key_opens: {name}"));
        }
    }

    let new_key = operator.recovery_keys().pop().unwrap_or_default();
    let shell = operator.shell().with_file(KEY_FILE, new_key);
    let oldest = storage.backups().swap_remove(0);
    let line = format!("backup verify {oldest} {STORAGE} --recovery-key-file {KEY_FILE}");
    run(source, &shell, &line).await?;
    source.recorder.sometimes("the recovery key was replaced");
    Ok(())
}

/// Returns an entry from which on everything is later than the replacement.
async fn replace_and_back_up(operator: &Operator, has_archiver: bool) -> Result<u64, Failure> {
    let (source, storage) = (&operator.source, &operator.storage);
    if has_archiver {
        operator.catch_up().await?;
    }

    let line = "backup key --replace";
    let printed = eventually(async || run(source, &operator.shell(), line).await).await?;
    let key: String = printed.text.lines().take(1).collect();
    let public = RecoveryKey::parse(&key)?.pair().public();
    operator.recovery_keys.borrow_mut().push(key);
    let replaced_at = eventually(async || current_state(source).await)
        .await?
        .index;

    // The archiver creates a backup by itself, so that the new key suffices for a restore.
    if !has_archiver {
        let line = format!("backup create {STORAGE}");
        eventually(async || run(source, &operator.shell(), &line).await).await?;
    }
    eventually(async || {
        let newest = storage.backups().pop().ok_or("the storage has no backup")?;
        if operator.manifest(&newest).await?.recovery_key != Some(public) {
            return Err(failure!(
                RestoreComplete,
                "no backup has the new recovery key"
            ));
        }
        Ok(())
    })
    .await?;
    Ok(replaced_at)
}
