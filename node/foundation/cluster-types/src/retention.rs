//! The retention policy of backups. `backup::retention` applies it.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub const HOUR_MS: u64 = 3_600_000;
pub const DAY_MS: u64 = 24 * HOUR_MS;

/// Which backups are kept. A backup stays if any rule keeps it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Retention {
    /// The number of the newest complete backups that stay, whatever their age.
    pub last: u32,
    /// All backups stay until they have this age.
    pub all_ms: u64,
    /// The last backup of each hour stays until it has this age.
    pub hourly_ms: u64,
    /// The last backup of each day (UTC) stays until it has this age.
    pub daily_ms: u64,
}

impl Default for Retention {
    fn default() -> Self {
        Retention {
            last: 3,
            all_ms: 6 * HOUR_MS,
            hourly_ms: 2 * DAY_MS,
            daily_ms: 30 * DAY_MS,
        }
    }
}

impl Retention {
    /// Keeps all that a schedule of version 0.2 has promised: `keep` backups, and so the history of
    /// as many intervals.
    pub fn of_count(keep: u32, interval_ms: u64) -> Self {
        let history_ms = interval_ms.saturating_mul(keep.into());
        Retention {
            last: keep,
            all_ms: history_ms,
            hourly_ms: history_ms,
            daily_ms: history_ms,
        }
    }

    pub fn check(&self) -> Result<(), &'static str> {
        if self.last == 0 {
            Err("retention must keep at least one backup")
        } else if self.all_ms > self.hourly_ms || self.hourly_ms > self.daily_ms {
            Err(
                "retention must keep daily backups at least as long as hourly ones, and those at least as long as all",
            )
        } else {
            Ok(())
        }
    }
}
