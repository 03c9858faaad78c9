//! The flags of a retention policy, and `backup prune`.

use crate::args::{duration, to_millis};
use crate::{CommandOutput, Error, table};
use backup::Manifest;
use clap::Args;
use cluster_types::retention::{DAY_MS, Retention};
use operator::backups::Repository;
use operator::backups::prune::{self, PruneOptions, StackState};
use rt::storage::Error as StorageError;
use serde_json::json;
use std::time::Duration;

/// Which backups are kept.
#[derive(Clone, Debug, Default, PartialEq, Eq, Args)]
pub struct RetentionFlags {
    /// Keep all backups for this long [default: 6h, or at most --keep-hourly]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    keep_all: Option<Duration>,
    /// Keep one backup per hour for this long [default: 2d, or at most --keep-daily]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    keep_hourly: Option<Duration>,
    /// Keep one backup per day for this long [default: 30d]
    #[arg(long, value_name = "TIME", value_parser = duration)]
    keep_daily: Option<Duration>,
    /// Keep this many of the newest complete backups, whatever their age [default: 3]
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u32).range(1..))]
    keep_last: Option<u32>,
}

impl RetentionFlags {
    /// None if no flag was given.
    pub(super) fn if_given(&self) -> Result<Option<Retention>, Error> {
        let is_given = *self != RetentionFlags::default();
        is_given.then(|| self.policy()).transpose()
    }

    /// A default never contradicts a flag: it is shortened or extended to fit.
    pub(super) fn policy(&self) -> Result<Retention, Error> {
        let default = Retention::default();
        let [all, hourly, daily] =
            [self.keep_all, self.keep_hourly, self.keep_daily].map(|time| time.map(to_millis));

        let daily_ms = daily.unwrap_or(default.daily_ms.max(all.max(hourly).unwrap_or(0)));
        let hourly_ms = hourly.unwrap_or(default.hourly_ms.max(all.unwrap_or(0)).min(daily_ms));
        let policy = Retention {
            last: self.keep_last.unwrap_or(default.last),
            all_ms: all.unwrap_or(default.all_ms.min(hourly_ms)),
            hourly_ms,
            daily_ms,
        };

        let hint = "change --keep-all, --keep-hourly or --keep-daily";
        policy.check().map_err(|why| Error::usage(why, hint))?;
        Ok(policy)
    }

    /// The policy of `backup prune`. By default it could silently cut a schedule's longer history.
    pub(super) fn explicit_policy(&self) -> Result<Retention, Error> {
        if self.keep_daily.is_none() {
            let hint = "say how much history to keep, such as --keep-daily 30d";
            return Err(Error::usage("missing --keep-daily", hint));
        }
        self.policy()
    }
}

pub(super) fn describe(policy: &Retention) -> String {
    let time = |ms: u64| match ms % DAY_MS {
        0 if ms > 0 => format!("{}d", ms / DAY_MS),
        _ => humantime::format_duration(Duration::from_millis(ms)).to_string(),
    };
    format!(
        "all for {}, hourly for {}, daily for {}, and always the last {}",
        time(policy.all_ms),
        time(policy.hourly_ms),
        time(policy.daily_ms),
        policy.last
    )
}

/// Prunes the backups of each cluster in the storage by itself.
pub(super) async fn prune(
    repository: &Repository,
    retention: Retention,
    is_dry_run: bool,
) -> Result<CommandOutput, Error> {
    let options = PruneOptions {
        retention,
        verified: None,
        is_dry_run,
    };
    let (mut removed, mut kept, mut corrupt) = (Vec::new(), Vec::new(), Vec::new());
    let clusters = prune::clusters(repository).await;
    for cluster in clusters.map_err(|error| failed(&error.into()))? {
        let plan = prune::prune(repository, cluster, &options).await;
        let plan = plan.map_err(|error| failed(&error))?;
        removed.extend(plan.removed);
        kept.extend(plan.kept);
        corrupt.extend(plan.corrupt);
    }

    let points =
        prune::prune_points(repository, retention, is_dry_run, |_| StackState::Unknown).await;
    let points = points.map_err(|error| failed(&error))?;

    let verb = if is_dry_run {
        "would remove"
    } else {
        "removed"
    };
    let mut text = String::new();
    for backup in &removed {
        let (name, time) = (backup.object_name(), table::time(backup.time_ms));
        text += &format!("{verb} {name} from {time}\n");
    }
    for (stack, plan) in &points {
        let count = plan.removed.len();
        let total = count + plan.kept.len();
        if total > 0 {
            text += &format!("{verb} {count} of {total} restore points of stack {stack}\n");
        }
        corrupt.extend(
            plan.corrupt
                .iter()
                .map(|name| format!("{name} of stack {stack}")),
        );
    }
    for name in &corrupt {
        text += &format!("WARNING: {name} is corrupt, and is never pruned: delete it by hand\n");
    }
    text += &format!(
        "{verb} {} of {} backups; keeping {}\n",
        removed.len(),
        removed.len() + kept.len(),
        describe(&retention)
    );

    let names = |backups: &[Manifest]| Vec::from_iter(backups.iter().map(Manifest::object_name));
    let json = json!({
        "dry_run": is_dry_run, "removed": names(&removed), "kept": names(&kept), "corrupt": corrupt,
    });
    Ok(CommandOutput::new(json, text))
}

fn failed(error: &backup::Error) -> Error {
    let hint = match error {
        backup::Error::Storage(StorageError::Denied(_)) => "use credentials that may delete",
        _ => "it is safe to run this command again",
    };
    Error::local(format!("pruning failed: {error}"), hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use cluster_types::retention::HOUR_MS;

    #[test]
    fn defaults_give_way_to_flags() {
        let hours = |all: Option<u64>, hourly: Option<u64>, daily: Option<u64>| {
            let flags = RetentionFlags {
                keep_all: all.map(Duration::from_hours),
                keep_hourly: hourly.map(Duration::from_hours),
                keep_daily: daily.map(Duration::from_hours),
                keep_last: None,
            };
            let policy = flags.policy().ok()?;
            Some([policy.all_ms, policy.hourly_ms, policy.daily_ms].map(|ms| ms / HOUR_MS))
        };

        assert_eq!(hours(None, None, None), Some([6, 48, 720]));
        assert_eq!(hours(None, None, Some(0)), Some([0, 0, 0]));
        assert_eq!(hours(None, Some(1), None), Some([1, 1, 720]));
        assert_eq!(hours(Some(999), None, None), Some([999, 999, 999]));
        assert_eq!(hours(Some(2), None, Some(1)), None);
    }
}
