//! Opens the storage of backups that flags and variables select, with its keys.

use super::args::StorageArgs;
use crate::{Context, Error};
use backup::encryption::has_encrypted_objects;
use client::remote::Remote;
use operator::backups::Repository;
use secrets::recovery::{PREFIX, RecoveryKey};
use zeroize::Zeroizing;

/// The variable with the default storage.
const STORAGE_VARIABLE: &str = "SEAWORTHY_BACKUP_STORAGE";
/// The variable with the recovery key.
const KEY_VARIABLE: &str = "SEAWORTHY_RECOVERY_KEY";

/// Opens a storage for reading. Its keys come from the recovery key if one is given, and otherwise
/// from the cluster. A missing key is an error only when an object needs it.
pub(crate) async fn open(
    place: &StorageArgs,
    remote: impl FnOnce() -> Result<Remote, Error>,
    context: &Context,
) -> Result<Repository, Error> {
    let keys = recovery_keys(place.recovery_key_file.as_ref(), context)?;
    open_with(place, &keys, remote, context).await
}

/// As [`open`], for a command that has read the recovery keys already.
pub(super) async fn open_with(
    place: &StorageArgs,
    recovery_keys: &[RecoveryKey],
    remote: impl FnOnce() -> Result<Remote, Error>,
    context: &Context,
) -> Result<Repository, Error> {
    let storage = context.storage(location(place.storage.as_ref(), context)?, false)?;
    let temp_parent = temp_parent(place, context).to_owned();
    let repository = Repository::new(storage.clone(), temp_parent, context.env.clone());

    let mut opened = 0;
    for key in recovery_keys {
        opened += repository.unlock(key).await?;
    }
    if opened > 0 {
        return Ok(repository);
    }

    let is_encrypted = has_encrypted_objects(&storage).await;
    if !is_encrypted.map_err(|error| Error::local(error.to_string(), ""))? {
        return Ok(repository);
    }
    if !recovery_keys.is_empty() {
        context.note("this recovery key cannot decrypt the backups in the storage");
        return Ok(repository);
    }

    let unlocking = async { repository.unlock_from_cluster(&remote()?).await };
    if let Err(error) = unlocking.await {
        let why = &error.json()["error"]["message"];
        let why = why.as_str().unwrap_or_default();
        context.note(&format!(
            "cannot get the keys of the storage from the cluster: {why}"
        ));
    }
    Ok(repository)
}

/// Opens a storage for a command that creates backups. That gets the keys from its cluster.
pub(super) async fn open_for_writing(
    place: &StorageArgs,
    context: &Context,
) -> Result<Repository, Error> {
    let storage = context.storage(location(place.storage.as_ref(), context)?, true)?;
    let temp_parent = temp_parent(place, context).to_owned();
    let repository = Repository::new(storage, temp_parent, context.env.clone());

    for key in recovery_keys(place.recovery_key_file.as_ref(), context)? {
        repository.unlock(&key).await?;
    }
    Ok(repository)
}

pub(super) fn location<'a>(
    flag: Option<&'a String>,
    context: &'a Context,
) -> Result<&'a String, Error> {
    flag.or(context.variables.get(STORAGE_VARIABLE))
        .ok_or_else(|| {
            let hint = format!(
                "use --storage DIR or --storage s3://BUCKET/PREFIX, or set {STORAGE_VARIABLE}; \
                 `seaworthy backup schedule show` prints the storage of the schedule"
            );
            Error::usage("missing --storage", hint)
        })
}

pub(super) fn temp_parent<'a>(place: &'a StorageArgs, context: &'a Context) -> &'a str {
    let variable = context.variables.get("TMPDIR").map(String::as_str);
    place.temp_dir.as_deref().or(variable).unwrap_or("/tmp")
}

/// The recovery keys in a file, or else in the variable. A file may also have replaced ones.
pub(super) fn recovery_keys(
    file: Option<&String>,
    context: &Context,
) -> Result<Vec<RecoveryKey>, Error> {
    let text = Zeroizing::new(match (file, context.variables.get(KEY_VARIABLE)) {
        (Some(file), _) => String::from_utf8(context.read(file)?).unwrap_or_default(),
        (None, Some(text)) => text.clone(),
        (None, None) => return Ok(Vec::new()),
    });
    let parse = |word| RecoveryKey::parse(word).map_err(|why| Error::usage(why, ""));
    keys_in(&text).into_iter().map(parse).collect()
}

/// The words that begin like a recovery key, or else the whole text.
fn keys_in(text: &str) -> Vec<&str> {
    let mut words = Vec::from_iter(text.split_whitespace());
    words.retain(|word| word.starts_with(PREFIX));
    if words.is_empty() { vec![text] } else { words }
}

#[cfg(test)]
mod tests {
    use super::keys_in;

    #[test]
    fn recovery_keys_are_found_among_other_words() {
        assert_eq!(keys_in("swr-01\n\nThis is the recovery key.\n"), ["swr-01"]);
        assert_eq!(keys_in("old key: swr-01 swr-02"), ["swr-01", "swr-02"]);
        assert_eq!(keys_in("no key"), ["no key"]);
    }
}
