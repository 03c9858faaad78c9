//! The command line of `init --from-backup`: opens the storage, and asks whether the old cluster is
//! off. The crate `machine` has the steps that follow.

use super::storage::{location, recovery_keys, temp_parent};
use crate::backups::args::StorageArgs;
use crate::{Context, Error};
use backup::encryption::{self, has_encrypted_objects};
use backup::fetched::FetchedBackup;
use backup::successors;
use clap::Args;
use cluster_types::backup_schedule::is_directory;
use operator::backups::Repository;
use operator::backups::fetch::{self, Selection};
use secrets::recovery::RecoveryKey;
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

const QUESTION: &str = "\
This machine replaces the cluster of the backups. It removes all other machines, and takes over the
floating IPs, DNS names and the backup schedule. If the old cluster still runs, both will serve
clients and run the same tasks.
Are all machines of the old cluster off? [y/N] ";

#[derive(Clone, Debug, Args)]
#[command(next_help_heading = "After a total loss")]
pub struct FromBackup {
    /// Restore a lost cluster on this machine, from its backups and restore points
    #[arg(long)]
    pub from_backup: bool,
    /// Backup storage: a directory, or s3://BUCKET/PREFIX [env: SEAWORTHY_BACKUP_STORAGE]
    #[arg(long, value_name = "DIR|URL", requires = "from_backup")]
    storage: Option<String>,
    /// File containing the recovery key; - for standard input [env: SEAWORTHY_RECOVERY_KEY, the key
    /// itself]
    #[arg(long, value_name = "FILE", requires = "from_backup")]
    recovery_key_file: Option<String>,
    /// Restore this backup and its archive, and no later restore point [default: the latest]
    #[arg(long, value_name = "NAME", requires = "from_backup")]
    backup: Option<String>,
    /// Confirm that all machines of the old cluster are off, instead of being asked
    #[arg(long, requires = "from_backup")]
    old_cluster_is_off: bool,
    /// Start tasks with an empty volume if no backup or restore point has its files
    #[arg(long, requires = "from_backup")]
    empty_missing_volumes: bool,
    /// Directory for a temporary copy of the backup [env: TMPDIR] [default: /tmp]
    #[arg(long, value_name = "DIR", requires = "from_backup")]
    temp_dir: Option<String>,
}

/// The storage of a lost cluster, which the recovery key has opened.
pub struct Source {
    pub repository: Repository,
    /// The storages of the clusters from which the lost one was restored, newest first.
    pub former: Vec<Repository>,
    pub location: String,
    /// The backup that the operator has chosen.
    pub backup: Option<String>,
    pub empties_missing_volumes: bool,
    /// The credentials of the storage.
    pub variables: BTreeMap<String, String>,
    recovery_keys: Vec<RecoveryKey>,
}

/// Checks the storage and the key, and then has the operator confirm the takeover.
pub(crate) async fn open(flags: FromBackup, context: &Context) -> Result<Source, Error> {
    let place = StorageArgs {
        storage: flags.storage,
        temp_dir: flags.temp_dir,
        recovery_key_file: flags.recovery_key_file,
    };
    let location = location(place.storage.as_ref(), context)?.clone();
    let recovery_keys = recovery_keys(place.recovery_key_file.as_ref(), context)?;
    let repository = unlock(&location, &place, &recovery_keys, context).await?;

    if !flags.old_cluster_is_off {
        confirm(context)?;
    }

    let mut variables = context.variables.clone();
    variables.retain(|name, _| name.starts_with("AWS_") && !is_directory(&location));
    Ok(Source {
        former: open_former(&location, &repository, &recovery_keys, context).await,
        repository,
        location,
        backup: flags.backup,
        empties_missing_volumes: flags.empty_missing_volumes,
        variables,
        recovery_keys,
    })
}

impl Source {
    /// Downloads and verifies the state of the cluster.
    pub async fn fetch(&self) -> Result<FetchedBackup, Error> {
        if self.backup.is_none() {
            self.check_no_successor().await?;
        }

        let selection = Selection {
            name: self.backup.clone(),
            ..Selection::default()
        };
        let keys = Some(&self.recovery_keys[..]);
        Box::pin(fetch::fetch(&self.repository, selection, keys)).await
    }

    /// After a second loss, the familiar storage would silently bring back the time of the first
    /// one. Its successor may as well have been a rehearsal, so only the operator can choose.
    async fn check_no_successor(&self) -> Result<(), Error> {
        let listed = self.repository.storage.list_under(successors::DIR).await;
        let objects = listed.map_err(|error| Error::local(error.to_string(), ""))?;

        let mut storages = BTreeSet::new();
        for object in &objects {
            let name = object.name.trim_end_matches(encryption::SUFFIX);
            if let Some((dir, file)) = name.rsplit_once('/')
                && file.ends_with(backup::manifest::SUFFIX)
                && dir.split('/').all(|part| part != backup::points::DIR)
            {
                storages.insert(format!("{}/{dir}", self.location.trim_end_matches('/')));
            }
        }
        if storages.is_empty() {
            return Ok(());
        }

        let all = storages.clone();
        storages.retain(|storage| all.iter().all(|it| !it.starts_with(&format!("{storage}/"))));

        let message = format!(
            "this cluster was restored before, and its successor has newer backups in {}",
            Vec::from_iter(storages).join(" and ")
        );
        let hint = "pass that as --storage, or choose one of the older backups with --backup NAME";
        Err(Error::usage(message, hint))
    }
}

impl fmt::Debug for Source {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Source({})", self.location)
    }
}

async fn unlock(
    location: &str,
    place: &StorageArgs,
    recovery_keys: &[RecoveryKey],
    context: &Context,
) -> Result<Repository, Error> {
    let storage = context.storage(location, false)?;
    let temp_parent = temp_parent(place, context).to_owned();
    let repository = Repository::new(storage.clone(), temp_parent, context.env.clone());

    let mut opened = 0;
    for key in recovery_keys {
        opened += repository.unlock(key).await?;
    }

    let is_encrypted = has_encrypted_objects(&storage).await;
    if opened > 0 || !is_encrypted.map_err(|error| Error::local(error.to_string(), ""))? {
        return Ok(repository);
    }
    let message = if recovery_keys.is_empty() {
        "the backups are encrypted, and need the recovery key"
    } else {
        "this recovery key cannot decrypt the backups in the storage"
    };
    let hint = "pass the output of `seaworthy backup key` with --recovery-key-file";
    Err(Error::usage(message, hint))
}

/// Ends before the first storage that cannot be opened.
async fn open_former(
    location: &str,
    lost: &Repository,
    recovery_keys: &[RecoveryKey],
    context: &Context,
) -> Vec<Repository> {
    let mut former = Vec::new();
    for location in successors::possible_former_locations(location) {
        let Ok(storage) = context.storage(location, false) else {
            break;
        };
        let repository = Repository::new(storage, lost.temp_parent.clone(), lost.env.clone());
        repository.keys.add(lost.keys.all());

        // A key that is missing shows when a backup is read.
        for key in recovery_keys {
            repository.unlock(key).await.ok();
        }
        former.push(repository);
    }
    former
}

fn confirm(context: &Context) -> Result<(), Error> {
    // Only a terminal can be put into raw mode. It leaves that mode again at once.
    let has_terminal = (context.raw_terminal)().is_ok();
    if !has_terminal {
        return Err(Error::usage(
            "there is no terminal to ask whether the old cluster is off",
            "make sure that all its machines are off, and add --old-cluster-is-off",
        ));
    }

    context.err(QUESTION);
    match String::from_utf8_lossy(&context.read_input()?).trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Error::local(
            "nothing was changed",
            "to test a backup while its cluster runs, use `seaworthy backup drill`",
        )),
    }
}
