//! `debug volume-image`: writes the replica of a volume as a plain ext4 image, without a cluster.

use crate::os;
use base::types::GroupId;
use cli::args::{Output, VolumeImage};
use cli::{Error, Exit, table};
use std::path::Path;
use storage::offline::{self, Recovered};

pub(crate) async fn run(args: VolumeImage, output: Output) -> Result<Exit, Error> {
    let (env, file) = (os::env("debug")?, args.file.clone());
    let io_thread = env.io_threads.open("volume image");
    let written = io_thread.run(move || write(&args)).await;
    let (image, is_log_corrupt) =
        written.map_err(|closed| Error::local(closed.to_string(), ""))??;
    let log = if is_log_corrupt {
        "corrupt: later writes are missing"
    } else {
        "intact"
    };
    let text = match output {
        Output::Table => table::pairs(&[
            ("Image", file),
            ("Size", table::size(image.header.size_bytes())),
            ("Last entry", image.index.to_string()),
            ("Log", log.to_owned()),
            ("Corrupt blocks", image.corrupt_blocks.len().to_string()),
        ]),
        Output::Json => {
            let whole = serde_json::json!({
                "file": file,
                "size_bytes": image.header.size_bytes(),
                "index": image.index,
                "corrupt_log": is_log_corrupt,
                "corrupt_blocks": image.corrupt_blocks,
            });
            format!("{whole:#}\n")
        }
    };
    os::print(&text).map_err(|_| Error::OutputClosed)?;
    if image.corrupt_blocks.is_empty() && !is_log_corrupt {
        Ok(Exit::Ok)
    } else {
        Ok(Exit::CheckFailed)
    }
}

fn write(args: &VolumeImage) -> Result<(Recovered, bool), Error> {
    // The directory of a machine, of its worker, or of the storage process itself.
    let dirs = ["worker/storage", "storage", ""].map(|inner| Path::new(&args.dir).join(inner));
    let dir = dirs
        .iter()
        .find(|dir| dir.join("groups").is_dir() || offline::has_quarantined_replicas(dir));
    let dir = dir.ok_or_else(|| {
        let message = format!("there are no replicas in {}", args.dir);
        Error::usage(message, "use the data directory of a worker, as root")
    })?;
    let group = find(dir, &args.volume)?;
    offline::recover(dir, group, Path::new(&args.file)).map_err(|why| Error::local(why, ""))
}

fn find(dir: &Path, volume: &str) -> Result<GroupId, Error> {
    let replicas = offline::list(dir).map_err(|why| Error::local(why, ""))?;
    let matching: Vec<GroupId> = (replicas.iter())
        .filter(|(group, name)| name.as_str() == volume || volume.parse::<u64>() == Ok(group.0))
        .map(|(group, _)| *group)
        .collect();
    if let [group] = matching[..] {
        return Ok(group);
    }
    let known: Vec<String> = (replicas.iter())
        .map(|(group, name)| format!("{name} ({})", group.0))
        .collect();
    let message = format!(
        "{} has {} replicas of {volume}",
        dir.display(),
        matching.len()
    );
    let hint = format!("use one of these names or numbers: {}", table::list(&known));
    Err(Error::usage(message, hint))
}
