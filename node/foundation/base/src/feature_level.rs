//! Feature levels: which formats and commands the members of a cluster may write.
//!
//! A cluster has one feature level, which is part of the replicated state. A new cluster starts at
//! the highest level that all its founding members read. An operator raises it when every member
//! and every worker reads the next one. Until then, leaders write only what the current level
//! allows, so every member can go back to its previous version.
//!
//! To add something that older versions cannot read (a command, a field of a command, a file
//! format), raise [`MAX`] once per release, and name what the new level allows in
//! `state::level::needed`. Versions that read only a higher [`MIN`] can drop the code for older
//! formats.

/// The lowest feature level that this version reads.
pub const MIN: u32 = 1;

/// The level of everything that version 0.2 adds.
pub const V0_2: u32 = 2;

/// The highest feature level that this version reads and writes.
pub const MAX: u32 = V0_2;

/// The default of the knob `feature_level_max`. The cargo feature `next-level` adds a level, so
/// that `ci/real/upgrade` has two versions to upgrade between.
pub(crate) const SUPPORTED: u32 = if cfg!(feature = "next-level") {
    MAX + 1
} else {
    MAX
};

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
        "run the version that the other nodes run, or a newer one"
    } else if level < min {
        "run the previous version, raise the level with `seaworthy cluster upgrade`, then install this one"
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
        assert!(older.contains("cluster upgrade"), "{older}");
    }

    #[test]
    fn a_release_that_reports_no_level_reads_the_first() {
        assert!(Release::default().reads(1) && !Release::default().reads(2));
        assert!(Release::own(2).reads(2));
    }
}
