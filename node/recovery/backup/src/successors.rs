//! Where a cluster from `init --from-backup` continues the schedule of the lost one:
//!
//! ```text
//! STORAGE/restored/CLUSTER
//! ```
//!
//! A storage belongs to one cluster, and the new one must never prune the backups from which it
//! came. It only reads their restore points, which it finds by its own location.

use base::types::ClusterId;

/// The subdirectory of all successors.
pub const DIR: &str = "restored";

/// The storage of the restored `cluster`, relative to the one from which it came.
pub fn dir_of(cluster: ClusterId) -> String {
    format!("{DIR}/{cluster}")
}

/// The storages from which the one at `location` descends, newest first. `lineage` has the id of
/// its cluster, and those of the former clusters.
pub fn former_locations<'a>(location: &'a str, lineage: &[ClusterId]) -> Vec<&'a str> {
    let parent = |location: &&'a str| {
        let location = location.trim_end_matches('/');
        let mut suffixes = lineage.iter().map(|id| format!("/{}", dir_of(*id)));
        suffixes.find_map(|suffix| location.strip_suffix(&suffix))
    };
    std::iter::successors(parent(&location), parent).collect()
}

/// The same for a reader that does not know the lineage yet, and checks it later.
pub fn possible_former_locations(location: &str) -> Vec<&str> {
    let parts = location.split('/');
    let ids = parts.filter_map(|part| u64::from_str_radix(part, 16).ok());
    former_locations(location, &Vec::from_iter(ids.map(ClusterId)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_storage_descends_only_from_those_of_its_own_lineage() {
        let [first, second] = [1, 2].map(ClusterId);
        let parent = format!("s3://bucket/{}", dir_of(first));
        let location = format!("{parent}/{}/", dir_of(second));

        let former = |lineage: &[ClusterId]| former_locations(&location, lineage);
        assert_eq!(former(&[second, first]), [&parent, "s3://bucket"]);
        assert_eq!(former(&[second]), [&parent]);
        assert!(former(&[first]).is_empty());
        assert_eq!(
            possible_former_locations(&location),
            former(&[second, first])
        );
    }
}
