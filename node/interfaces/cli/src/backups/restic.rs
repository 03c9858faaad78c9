//! `backup restic-env`: the way from a storage to the files of a volume that needs no cluster.

use crate::{CommandOutput, Context, Error};
use backup::Manifest;
use backup::archive::list;
use backup::volumes::repository_dir;
use operator::backups::Repository;
use operator::backups::restore_volumes::newest_copy;
use serde_json::json;
use std::cmp::Reverse;
use std::collections::BTreeMap;

/// Shell commands that set the variables for a snapshot of `volume`.
pub(super) async fn environment(
    repository: &Repository,
    location: &str,
    volume: &str,
    is_chosen: impl Fn(&str) -> bool,
    context: &Context,
) -> Result<CommandOutput, Error> {
    let local = |error: backup::Error| Error::local(error.to_string(), "");
    let mut backups = Vec::new();
    let mut unreadable = None;
    for listed in list(&repository.storage).await.map_err(local)? {
        if is_chosen(&listed.object.name) {
            match listed.manifest {
                Ok(manifest) => backups.push(manifest),
                Err(error) => unreadable = Some(error),
            }
        }
    }
    backups.sort_by_key(|backup: &Manifest| Reverse((backup.index, backup.time_ms)));

    let hint = "see `seaworthy backup ls`; for the restore points of a stack, add --stack NAME";
    let found = newest_copy(&backups, volume).filter(|(_, stored)| stored.error.is_none());
    let Some((backup, stored)) = found else {
        let unknown = || Error::usage(format!("no backup has the volume {volume}"), hint);
        return Err(unreadable.map_or_else(unknown, local));
    };
    let name = backup.object_name();
    let Some(snapshot) = stored.snapshot else {
        let stem = name.trim_end_matches(backup::manifest::SUFFIX);
        let hint = format!("unpack its objects instead: cat {stem}.{volume}_*.volume | tar -x");
        return Err(Error::local(format!("{name} is from version 0.2"), hint));
    };

    let password = repository
        .volumes()
        .open(backup, volume)
        .map_err(local)?
        .password();
    let url = restic_location(location, &context.variables);
    let variables = [
        (
            "RESTIC_REPOSITORY",
            format!("{url}/{}", repository_dir(backup, volume)),
        ),
        ("RESTIC_PASSWORD", password.to_string()),
        ("SNAPSHOT", snapshot.id.to_string()),
        (
            "IMAGE_BYTES",
            snapshot
                .image_bytes
                .map(|bytes| bytes.to_string())
                .unwrap_or_default(),
        ),
    ];

    let layout = match snapshot.image_bytes {
        Some(_) => "an ext4 image",
        None => "a tar archive",
    };
    let time = crate::table::time(backup.time_ms);
    context.note(&format!(
        "volume {volume} as of {time}, from {name}: {layout}"
    ));

    let lines = (variables.iter()).map(|(name, value)| format!("export {name}={}\n", quote(value)));
    let text = lines.collect();
    Ok(CommandOutput::new(json!(BTreeMap::from(variables)), text))
}

/// How restic spells the location of a storage.
fn restic_location(location: &str, variables: &BTreeMap<String, String>) -> String {
    let location = location.trim_end_matches('/');
    let Some(bucket) = location.strip_prefix("s3://") else {
        return location.to_owned();
    };

    let names = ["AWS_ENDPOINT_URL_S3", "AWS_ENDPOINT_URL", "AWS_ENDPOINT"];
    let endpoint = names.iter().find_map(|name| variables.get(*name));
    let endpoint = endpoint.map_or("s3.amazonaws.com", |url| url.trim_end_matches('/'));
    format!("s3:{endpoint}/{bucket}")
}

fn quote(value: &str) -> String {
    format!("'{}'", value.replace('\'', r"'\''"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_are_spelled_with_their_endpoint() {
        let other = BTreeMap::from([("AWS_ENDPOINT_URL".to_owned(), "http://s3:9000/".to_owned())]);
        for (location, variables, expected) in [
            ("/mnt/backups/", &other, "/mnt/backups"),
            (
                "s3://bucket/prefix",
                &other,
                "s3:http://s3:9000/bucket/prefix",
            ),
            (
                "s3://bucket",
                &BTreeMap::new(),
                "s3:s3.amazonaws.com/bucket",
            ),
        ] {
            assert_eq!(restic_location(location, variables), expected);
        }
    }
}
