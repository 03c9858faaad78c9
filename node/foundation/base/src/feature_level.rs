//! Feature levels: which formats and commands the members of a cluster may write.
//!
//! A cluster has one feature level, which is part of the replicated state. A new cluster starts at
//! the highest level that all its founding members read. An operator raises it when every member
//! and every worker reads the next one. Until then, leaders write only what the current level
//! allows, so every member can go back to its previous version.
//!
//! Each release adds one level. A command or field that the previous release cannot read needs a
//! row in `state::level::ADDITIONS`. Any other new format or rule compares the level itself.

/// The level of everything that version 0.2 adds.
///
/// No cluster runs below it. But one that began at level 1 can still have a snapshot of that level,
/// followed by entries up to the one that raised it. So the state machines keep their rules for
/// level 1: a replica that applies those entries again must reach the same state as the others.
pub const V0_2: u32 = 2;

/// The level of everything that version 0.3 adds.
pub const V0_3: u32 = 3;

/// The lowest feature level at which this version runs a cluster.
pub const MIN: u32 = V0_2;

/// The version that raises a cluster to [`MIN`].
const MIN_VERSION: &str = "0.2";

/// The highest feature level that this version reads and writes.
pub const MAX: u32 = V0_3;

/// What a manager or worker says about its program.
#[derive(
    Clone, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
pub struct Release {
    /// Version of the program; empty if unknown.
    #[serde(default)]
    pub version: String,
    /// Highest feature level that it reads. Zero if unknown, which stands for level 1.
    #[serde(default)]
    pub level_max: u32,
}

impl Release {
    /// This program, with `level_max` from the knobs.
    pub fn own(level_max: u32) -> Self {
        Release {
            version: env!("CARGO_PKG_VERSION").to_owned(),
            level_max,
        }
    }

    /// Whether the program reads everything that `level` allows.
    pub fn reads(&self, level: u32) -> bool {
        level <= self.level_max.max(1)
    }
}

impl std::fmt::Display for Release {
    fn fmt(&self, out: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.version.as_str() {
            "" => out.write_str("an unknown version")?,
            version => write!(out, "version {version}")?,
        }
        write!(out, " reads levels up to {}", self.level_max.max(1))
    }
}

/// Why a version that reads the levels `min` to `max` must not use `data`; none if it may. `data`
/// has not been changed.
pub fn refusal(data: &str, level: u32, min: u32, max: u32) -> Option<String> {
    let version = env!("CARGO_PKG_VERSION");
    let advice = if level > max {
        "run the version that the other nodes run, or a newer one".to_owned()
    } else if level < min {
        format!(
            "use version {MIN_VERSION} for it, and raise the level with `seaworthy cluster upgrade` before you install this version"
        )
    } else {
        return None;
    };
    Some(format!(
        "{data} has feature level {level}, but this version ({version}) reads only levels {min} to {max}: {advice}; nothing was changed"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_outside_the_range_are_refused_with_a_remedy() {
        assert_eq!(refusal("the file", 2, 2, 3), None);
        let newer = refusal("the file", 4, 2, 3).unwrap();
        assert!(newer.contains("feature level 4") && newer.contains("levels 2 to 3"));
        assert!(newer.contains("or a newer one"));
        let older = refusal("the file", 1, 2, 3).unwrap();
        assert!(older.contains("version 0.2") && older.contains("cluster upgrade"));
    }

    #[test]
    fn a_release_that_reports_no_level_reads_the_first() {
        assert!(Release::default().reads(1) && !Release::default().reads(2));
        assert!(Release::own(2).reads(2));
    }
}
