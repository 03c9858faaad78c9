//! The metrics of replicated volumes. Each manager reports what the workers last told the cluster.

crate::page::table! {
    /// Voting replicas of a volume that are in sync. A healthy volume has three.
    CURRENT_REPLICAS: Gauge "seaworthy_volume_current_replicas";
    /// Size of a replicated volume.
    SIZE_BYTES: Gauge "seaworthy_volume_size_bytes";
    /// Used space in a replicated volume that is mounted, to about 1 % of its size.
    USED_BYTES: Gauge "seaworthy_volume_used_bytes";
    /// Disk space allocated to a replica, by volume and node.
    ALLOCATED_BYTES: Gauge "seaworthy_volume_replica_allocated_bytes";
    /// Progress of a replica that is being rebuilt, from 0 to 1.
    REBUILT_RATIO: Gauge "seaworthy_volume_replica_rebuilt_ratio";
    /// Blocks of a replica that have a checksum mismatch and are not repaired yet.
    CORRUPT_BLOCKS: Gauge "seaworthy_volume_replica_corrupt_blocks";
}
