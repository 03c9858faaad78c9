//! The feature level of a data directory, in its identity file: a version that does not read the
//! level refuses the directory before it opens anything else.

use super::{DirState, Dirs, IdentityError, identity_file, read_identity_file};
use base::{feature_level, view};
use std::path::Path;

/// Refuses a data directory with a feature level that this version does not read.
pub fn check(dirs: &Dirs, level_max: u32) -> Result<(), String> {
    let Some(file) = read_identity_file(dirs)? else {
        return Ok(());
    };
    // Version 0.2 wrote level 1 until it had a state, so only a member's level can be too low.
    let level = match file.state {
        DirState::Member(_) => file.feature_level,
        DirState::New | DirState::Lost { .. } => file.feature_level.max(feature_level::MIN),
    };

    let data = format!("the data directory {}", dirs.root.display());
    match feature_level::refusal(&data, level, feature_level::MIN, level_max) {
        Some(refusal) => Err(refusal),
        None => Ok(()),
    }
}

/// Refuses a state at whose feature level this version runs no cluster. `what` names it.
pub fn check_state(what: &str, level: u32, level_max: u32) -> Result<(), view::Error> {
    if (feature_level::MIN..=level_max).contains(&level) {
        Ok(())
    } else {
        Err(view::Error::FeatureLevel {
            what: what.to_owned(),
            level,
            level_max,
        })
    }
}

/// Refuses a state to which this version cannot apply entries. One below [`feature_level::MIN`]
/// passes, because those entries may raise its level.
pub fn check_replayable(what: &str, level: u32, level_max: u32) -> Result<(), view::Error> {
    check_state(what, level.max(feature_level::MIN), level_max)
}

/// Records the feature level of the state in the directory of `store`, before anything is written
/// at that level. Runs on the store's I/O thread.
pub fn record(store: &Path, level: u32) -> Result<(), store::Error> {
    let root = store.parent().unwrap_or(store);
    let dirs = Dirs::new(root);
    let recorded = identity_file::update(&dirs, |before| {
        before.map(|mut file| {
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
    use crate::datadir::{IdentityFile, MemberRef, write_identity_file};
    use base::feature_level::{MAX, MIN};
    use base::types::{ClusterId, Incarnation, NodeId};

    #[test]
    fn a_directory_with_a_higher_level_is_refused() {
        let root = tempfile::tempdir().unwrap();
        let dirs = Dirs::new(root.path());
        assert_eq!(check(&dirs, MIN), Ok(()));
        write_identity_file(&dirs, &IdentityFile::fresh("n1", Incarnation(7))).unwrap();
        assert_eq!(check(&dirs, MIN), Ok(()));

        record(&dirs.store, MAX).unwrap();
        // The level never goes down.
        record(&dirs.store, MIN).unwrap();
        assert_eq!(check(&dirs, MAX), Ok(()));
        let refused = check(&dirs, MIN).unwrap_err();
        assert!(refused.contains("or a newer one"), "{refused}");
    }

    #[test]
    fn a_lower_level_is_refused_only_with_the_data_of_a_member() {
        let root = tempfile::tempdir().unwrap();
        let dirs = Dirs::new(root.path());
        let mut file = IdentityFile::fresh("n1", Incarnation(7));
        file.feature_level = MIN - 1;
        write_identity_file(&dirs, &file).unwrap();
        assert_eq!(check(&dirs, MAX), Ok(()));

        let member = DirState::Member(MemberRef {
            cluster: ClusterId(1),
            id: NodeId(1),
        });
        let joined = IdentityFile::after(Some(file.clone()), "n1", Incarnation(7), member.clone());
        write_identity_file(&dirs, &joined).unwrap();
        assert_eq!(check(&dirs, MAX), Ok(()));

        file.state = member;
        write_identity_file(&dirs, &file).unwrap();
        let refused = check(&dirs, MAX).unwrap_err();
        assert!(refused.contains("cluster upgrade"), "{refused}");
    }
}
