//! Operations on backups and sites.

#[rustfmt::skip]
macro_rules! recovery_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // Backups.

    /// Returns the schedule, the last results, the public recovery key, and the cluster's origin.
    ShowBackupSettings: GET "/v1/backup" -> Json<BackupSettingsAnswer>,
        Read, Read, [], [];
    /// Sets the public recovery key, with which backups encrypt the cluster's encryption keys.
    SetRecoveryKey: PUT "/v1/backup/key" (Json<RecoveryKeyRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict, TooStale];
    /// Returns the keys that encrypt backups, as this node knows them.
    ReadStorageKeys: GET "/v1/backup/storage-keys" -> Json<StorageKeysResponse>,
        Node, Admin, [], [TooStale, ReadOnly, ShuttingDown];
    /// Sets the backup schedule, after the managers have checked its storage.
    SetBackupSchedule: PUT "/v1/backup/schedule" (Json<BackupScheduleRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict, TooStale];
    /// Starts a scheduled backup now, or after the current one.
    RunBackupSchedule: POST "/v1/backup/schedule/run" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Removes the backup schedule and clears recorded failures. Stored backups are kept.
    RemoveBackupSchedule: DELETE "/v1/backup/schedule" -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Used between managers: checks that this manager can use a schedule's storage.
    CheckBackupStorage: POST "/v1/backup/storage" (Json<StorageCheckRequest>) -> Json<StorageChecked>,
        Read, Admin + AllPermissions, [], [Conflict];
    /// Reports the result of a manual backup to the cluster.
    ReportBackup: POST "/v1/backup/result" (Json<BackupReport>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Locks the backup commands of services, so that only one backup runs them at a time.
    LockBackupCommands: PUT "/v1/backup/lock" (Json<BackupLockRequest>) -> Json<BackupLockAnswer>,
        IdempotentWrite, Admin, [], [];
    /// Takes a snapshot on this node for a backup. Responds when it is durable.
    TakeBackupSnapshot: POST "/v1/backup/snapshot" -> Json<BackupSnapshot>,
        Node, Admin, [], [NoLeader, Timeout, TooStale, Conflict, ReadOnly, ShuttingDown, Poisoned];
    /// Returns a chunk of a backup snapshot. The snapshot contains all keys and their values.
    ReadBackupSnapshot: GET "/v1/backup/snapshot" -> Json<SnapshotPart>,
        Node, Admin, [SNAPSHOT_INDEX, SNAPSHOT_TERM, FROM_OFFSET], [NotFound, ShuttingDown];
    /// Returns log entries for the archive. They contain all keys and their values. Entries that
    /// were compacted into a snapshot are no longer available.
    ReadBackupLog: GET "/v1/backup/log" -> Json<BackupLogPart>,
        Node, Admin, [FIRST_ENTRY], [Compacted, NoLeader, Timeout, TooStale, Overloaded, ShuttingDown, Poisoned];
    /// Returns the state of a partition without its records, for a backup.
    ReadBackupCheckpoint: GET "/v1/backup/topics/{name}/partitions/{partition}" -> Json<BackupCheckpoint>,
        PartitionRead, Admin, [TOPIC, PARTITION], [NotFound, Conflict, TooStale];
    /// Returns records of a partition as they are stored, for a backup. Its compaction pauses for a
    /// minute.
    ReadBackupRecords: GET "/v1/backup/topics/{name}/partitions/{partition}/records" -> Json<BackupRecords>,
        PartitionRead, Admin, [TOPIC, PARTITION, BACKUP_OFFSET, FOR_ARCHIVE], [NotFound, Conflict, TooStale];
    /// Returns the topics and their partitions, for the archive or a restore.
    ListBackupTopics: GET "/v1/backup/topics" -> Json<BackupTopics>,
        Read, Admin, [], [];
    /// Returns the end offsets of the partitions that this node leads, for the archive.
    CutTopics: POST "/v1/backup/cut" (Json<CutRequest>) -> Json<CutAnswer>,
        Read, Admin, [], [Conflict];
    /// Reports the progress of the topic archive to the cluster.
    ReportArchive: PUT "/v1/backup/archive" (Json<ArchiveReport>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [], [];
    /// Tells the cluster that its topics are no longer being archived.
    ForgetArchive: DELETE "/v1/backup/archive" -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Starts a topic restore: creates empty partitions that clients cannot use yet, and deletes
    /// the partitions that they replace.
    BeginTopicRestore: POST "/v1/backup/topics/{name}/restore" (Json<RestoreRequest>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [TOPIC, RESTORE_ID], [Conflict];
    /// Writes data to a partition that is being restored.
    ContinueTopicRestore: POST "/v1/backup/records" (Json<RestoreData>) -> Json<RestoreProgress>,
        IdempotentWrite, Admin, [], [NotFound, Conflict];
    /// Finishes a topic restore, and makes its partitions available to clients.
    EndTopicRestore: POST "/v1/backup/topics/{name}/restored" -> Json<WriteHeader>,
        IdempotentWrite, Admin, [TOPIC, RESTORE_ID], [];
    /// Lets the workers of the clusters from which this one was restored, directly or not, register
    /// here. Tasks that this cluster does not know are stopped.
    AdoptWorkers: POST "/v1/backup/adopt" -> Json<WriteHeader>,
        Write, Admin, [ALSO_FROM], [Conflict];

    // Sites.

    /// Returns the role of this cluster in a pair of sites, and the lag of a standby.
    ShowSite: GET "/v1/site" -> Json<SiteAnswer>,
        Read, Read, [], [];
    /// Makes this cluster one site of a pair. The other site needs the same request.
    PairSite: PUT "/v1/site" (Json<PairRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Unpairs this site. It then accepts writes and runs tasks, regardless of the other site.
    RemoveSite: DELETE "/v1/site" -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Starts a failover to this standby. `GET /v1/site` shows its result.
    PromoteSite: POST "/v1/site/failover" (Optional<Promotion>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Makes this fenced site a standby. It discards changes that the new primary does not have.
    RejoinSite: POST "/v1/site/rejoin" (Json<RejoinRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Replaces the keys of this standby with those of a backup, page by page.
    SeedSite: POST "/v1/site/seed" (Json<crate::site::SeedRequest>) -> Json<WriteHeader>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Returns which services of this standby are prepared or warm. Queries the workers.
    ListSiteServices: GET "/v1/site/services" -> Json<crate::site::SiteServicesAnswer>,
        Read, Read, [], [];
    /// Used between sites: returns this site's role and epoch.
    ReadSiteState: GET "/v1/site/feed" -> Json<SiteSource>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: returns key changes, or a page of a full copy.
    ReadSiteKeys: POST "/v1/site/feed/keys" (Json<SiteKeysRequest>) -> Json<SiteFeedAnswer>,
        Node, Admin + Replicate, [],
        [Compacted, FutureRevision, TooStale, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: returns a page of leases.
    ReadSiteLeases: POST "/v1/site/feed/leases" (Json<SiteLeasesRequest>) -> Json<SiteFeedAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: lists the followed topics.
    ReadSiteTopics: GET "/v1/site/feed/topics" -> Json<followed::SiteTopicsAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: returns records of followed topics.
    ReadSiteRecords: POST "/v1/site/feed/records" (Json<followed::SiteRecordsRequest>) -> Json<followed::SiteRecordsAnswer>,
        Node, Admin + Replicate, [], [Conflict, Unreachable, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: returns the committed offsets of consumer groups in followed topics.
    ReadSiteOffsets: POST "/v1/site/feed/offsets" (Json<followed::SiteOffsetsRequest>) -> Json<followed::SiteOffsetsAnswer>,
        Node, Admin + Replicate, [], [Conflict, Unreachable, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: lists services and secrets.
    ReadSiteCatalog: POST "/v1/site/feed/catalog" (Json<SiteCatalogRequest>) -> Json<SiteCatalogAnswer>,
        Node, Admin + Replicate, [], [NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
    /// Used between sites: returns services, and secrets encrypted for the caller.
    ReadSiteObjects: POST "/v1/site/feed/objects" (Json<SiteObjectsRequest>) -> Json<SiteObjectsAnswer>,
        Node, Admin + Replicate, [], [Conflict, TooStale, NoLeader, NotLeader, Timeout, ShuttingDown, Poisoned];
} } }
