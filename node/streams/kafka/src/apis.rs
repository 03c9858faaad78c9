//! The requests that the server answers, with their versions.
//!
//! They include all versions that clients of Kafka 2.1 to 4.x send: some clients take their
//! versions from a setting, and do not ask.

/// One kind of request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Api {
    pub key: i16,
    pub name: &'static str,
    /// Oldest version that is announced.
    pub min: i16,
    pub max: i16,
    /// First flexible version.
    pub flexible_from: i16,
    /// Older announced versions are refused.
    pub oldest: i16,
}

macro_rules! apis {
    ($($constant:ident = $key:literal $name:literal, $min:literal..=$max:literal,
        flexible $flexible:literal $(, refuse below $oldest:literal)?;)*) => {
        $(pub const $constant: i16 = $key;)*

        /// All of them, by key.
        pub const APIS: &[Api] = &[$(Api {
            key: $key,
            name: $name,
            min: $min,
            max: $max,
            flexible_from: $flexible,
            oldest: apis!(@oldest $min $(, $oldest)?),
        },)*];
    };
    (@oldest $min:literal, $oldest:literal) => { $oldest };
    (@oldest $min:literal) => { $min };
}

apis! {
    // librdkafka before 2.11 compresses only if version 0 is announced. It never sends it.
    PRODUCE = 0 "Produce", 0..=13, flexible 9, refuse below 3;
    FETCH = 1 "Fetch", 4..=18, flexible 12;
    LIST_OFFSETS = 2 "ListOffsets", 1..=11, flexible 6;
    METADATA = 3 "Metadata", 0..=13, flexible 9;
    OFFSET_COMMIT = 8 "OffsetCommit", 1..=10, flexible 8;
    OFFSET_FETCH = 9 "OffsetFetch", 1..=10, flexible 6;
    FIND_COORDINATOR = 10 "FindCoordinator", 0..=6, flexible 3;
    JOIN_GROUP = 11 "JoinGroup", 0..=9, flexible 6;
    HEARTBEAT = 12 "Heartbeat", 0..=4, flexible 4;
    LEAVE_GROUP = 13 "LeaveGroup", 0..=5, flexible 4;
    SYNC_GROUP = 14 "SyncGroup", 0..=5, flexible 4;
    DESCRIBE_GROUPS = 15 "DescribeGroups", 0..=6, flexible 5;
    LIST_GROUPS = 16 "ListGroups", 0..=5, flexible 3;
    SASL_HANDSHAKE = 17 "SaslHandshake", 0..=1, flexible 2;
    API_VERSIONS = 18 "ApiVersions", 0..=4, flexible 3;
    CREATE_TOPICS = 19 "CreateTopics", 0..=7, flexible 5;
    DELETE_TOPICS = 20 "DeleteTopics", 0..=6, flexible 4;
    DELETE_RECORDS = 21 "DeleteRecords", 0..=2, flexible 2;
    INIT_PRODUCER_ID = 22 "InitProducerId", 0..=5, flexible 2;
    OFFSET_FOR_LEADER_EPOCH = 23 "OffsetForLeaderEpoch", 2..=4, flexible 4;
    // Only Kafka's brokers may send the later versions, to each other.
    ADD_PARTITIONS_TO_TXN = 24 "AddPartitionsToTxn", 0..=3, flexible 3;
    ADD_OFFSETS_TO_TXN = 25 "AddOffsetsToTxn", 0..=4, flexible 3;
    END_TXN = 26 "EndTxn", 0..=5, flexible 3;
    TXN_OFFSET_COMMIT = 28 "TxnOffsetCommit", 0..=5, flexible 3;
    DESCRIBE_ACLS = 29 "DescribeAcls", 0..=3, flexible 2;
    CREATE_ACLS = 30 "CreateAcls", 0..=3, flexible 2;
    DELETE_ACLS = 31 "DeleteAcls", 0..=3, flexible 2;
    DESCRIBE_CONFIGS = 32 "DescribeConfigs", 0..=4, flexible 4;
    ALTER_CONFIGS = 33 "AlterConfigs", 0..=2, flexible 2;
    DESCRIBE_LOG_DIRS = 35 "DescribeLogDirs", 0..=5, flexible 2;
    SASL_AUTHENTICATE = 36 "SaslAuthenticate", 0..=2, flexible 2;
    CREATE_PARTITIONS = 37 "CreatePartitions", 0..=3, flexible 2;
    DELETE_GROUPS = 42 "DeleteGroups", 0..=2, flexible 2;
    INCREMENTAL_ALTER_CONFIGS = 44 "IncrementalAlterConfigs", 0..=1, flexible 1;
    ALTER_REASSIGNMENTS = 45 "AlterPartitionReassignments", 0..=1, flexible 0;
    LIST_REASSIGNMENTS = 46 "ListPartitionReassignments", 0..=0, flexible 0;
    OFFSET_DELETE = 47 "OffsetDelete", 0..=0, flexible 1;
    DESCRIBE_CLUSTER = 60 "DescribeCluster", 0..=2, flexible 0;
    DESCRIBE_PRODUCERS = 61 "DescribeProducers", 0..=0, flexible 0;
    DESCRIBE_TRANSACTIONS = 65 "DescribeTransactions", 0..=0, flexible 0;
    LIST_TRANSACTIONS = 66 "ListTransactions", 0..=2, flexible 0;
    CONSUMER_GROUP_HEARTBEAT = 68 "ConsumerGroupHeartbeat", 0..=1, flexible 0;
    CONSUMER_GROUP_DESCRIBE = 69 "ConsumerGroupDescribe", 0..=1, flexible 0;
}

/// Requests that are answered without a confirmation that the caller's permissions are current.
/// `Metadata` gets one before it creates a topic.
pub(crate) const READS: &[i16] = &[
    FETCH,
    LIST_OFFSETS,
    METADATA,
    OFFSET_FETCH,
    FIND_COORDINATOR,
    HEARTBEAT,
    DESCRIBE_GROUPS,
    LIST_GROUPS,
    CONSUMER_GROUP_DESCRIBE,
    DESCRIBE_PRODUCERS,
    DESCRIBE_TRANSACTIONS,
    LIST_TRANSACTIONS,
    API_VERSIONS,
    OFFSET_FOR_LEADER_EPOCH,
    DESCRIBE_ACLS,
    DESCRIBE_LOG_DIRS,
    LIST_REASSIGNMENTS,
    DESCRIBE_CONFIGS,
    DESCRIBE_CLUSTER,
];

impl Api {
    pub fn find(key: i16) -> Option<&'static Api> {
        APIS.iter().find(|api| api.key == key)
    }

    pub fn is_flexible(&self, version: i16) -> bool {
        version >= self.flexible_from
    }

    /// Whether requests of this version are answered.
    pub fn accepts(&self, version: i16) -> bool {
        (self.oldest..=self.max).contains(&version)
    }
}
