//! The feature level of a data directory, in its identity file: a version that does not read the
//! level refuses the directory before it opens anything else.

use super::{Dirs, IdentityError, identity_file, read_identity_file};
use base::{feature_level, view};
use std::path::Path;

/// Refuses a data directory with a feature level that this version does not read.
pub fn check(dirs: &Dirs, level_max: u32) -> Result<(), String> {
    let level = read_identity_file(dirs)?.map_or(1, |file| file.feature_level);
    let data = format!("the data directory {}", dirs.root.display());
    match feature_level::refusal(&data, level, feature_level::MIN, level_max) {
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}

/// Refuses a state with a feature level that this version does not read.
pub fn check_state(level: u32, level_max: u32) -> Result<(), view::Error> {
    if (feature_level::MIN..=level_max).contains(&level) {
        Ok(())
    } else {
        Err(view::Error::FeatureLevel {
            what: "the state".to_owned(),
            level,
            level_max,
        })
    }
}

/// Records the feature level of the state in the directory of `store`, before anything is written
/// at that level. Runs on the store's I/O thread.
pub fn record(store: &Path, level: u32) -> Result<(), store::Error> {
    let root = store.parent().unwrap_or(store);
    let dirs = Dirs::new(root);
    let recorded = identity_file::update(&dirs, |before| {
        before.filter(|_| level > 1).map(|mut file| {
            file.feature_level = file.feature_level.max(level);
            file
        })
    });
    let what = "record the feature level of";
    recorded.map_err(
        |IdentityError {
             why,
             is_resource_exhausted,
         }| {
            if is_resource_exhausted {
                store::Error::Shortage { what, why }
            } else {
                store::Error::Failed { what, why }
            }
        },
    )
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::datadir::{IdentityFile, write_identity_file};
    use base::types::Incarnation;

    #[test]
    fn a_directory_with_a_higher_level_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let dirs = Dirs::new(root.path());
        assert_eq!(check(&dirs, 1), Ok(()));
        write_identity_file(&dirs, &IdentityFile::fresh("n1", Incarnation(7))).unwrap();
        assert_eq!(check(&dirs, 1), Ok(()));
        record(&dirs.store, 2).unwrap();
        // The level never goes down.
        record(&dirs.store, 1).unwrap();
        assert_eq!(check(&dirs, 2), Ok(()));
        let refused = check(&dirs, 1).unwrap_err();
        assert!(refused.contains("has feature level 2"), "{refused}");
    }
}
