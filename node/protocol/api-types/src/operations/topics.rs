//! Operations on topics and consumer groups.

#[rustfmt::skip]
macro_rules! topics_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // Topics and consumer groups.

    /// Creates a topic.
    CreateTopic: POST "/v1/topics" (Json<TopicRequest>) -> Created<TopicInfo>,
        Write, Operate(Topic), [], [Conflict];
    /// Lists topics, by name.
    ListTopics: GET "/v1/topics" -> Json<TopicsAnswer>,
        Read, Read(Topic), [LIMIT, CONTINUE, NAME_PREFIX], [Conflict];
    /// Returns a topic with its settings and partitions.
    ShowTopic: GET "/v1/topics/{name}" -> Json<TopicAnswer>,
        Read, Read(Topic), [TOPIC], [NotFound, Conflict];
    /// Changes settings of a topic. Settings that are not in the request stay unchanged.
    SetTopic: PUT "/v1/topics/{name}/settings" (Json<SettingsRequest>) -> Json<SettingsAnswer>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Adds partitions to a topic. New records with a given key may then go to a different
    /// partition than earlier ones.
    AddPartitions: POST "/v1/topics/{name}/partitions" (Json<PartitionsRequest>) -> Json<TopicInfo>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Starts rebuilding the partitions of a topic that have only one replica left, because the
    /// managers with the others were removed. Acknowledged records missing from that replica are
    /// lost.
    RebuildTopic: POST "/v1/topics/{name}/rebuild" -> Json<WriteHeader>,
        Write, Operate(Topic), [TOPIC, LOSE_RECORDS], [NotFound, Conflict];
    /// Deletes a topic, its records, and its consumer group offsets.
    DeleteTopic: DELETE "/v1/topics/{name}" -> Json<RemovedAnswer>,
        Write, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Atomically writes records to one partition of a topic.
    ProduceRecords: POST "/v1/topics/{name}/records" (Json<ProduceRequest>) -> Json<ProducedAnswer>,
        PartitionWrite, Operate(Topic), [TOPIC], [NotFound, Conflict];
    /// Returns a partition, and optionally the offset for a timestamp.
    ShowPartition: GET "/v1/topics/{name}/partitions/{partition}" -> Json<PartitionAnswer>,
        PartitionRead, Read(Topic), [TOPIC, PARTITION, AT_TIME], [NotFound, Conflict];
    /// Reads records from a partition, starting at an offset or a timestamp.
    ReadRecords: GET "/v1/topics/{name}/partitions/{partition}/records" -> Json<RecordsAnswer>,
        PartitionRead, Read(Topic),
        [TOPIC, PARTITION, RECORD_OFFSET, AT_TIME, RECORDS_LIMIT, RECORDS_WAIT_MS],
        [NotFound, Conflict, Compacted, FutureRevision];
    /// Lists the brokers, with their numbers of replicas and leaders.
    ListBrokers: GET "/v1/brokers" -> Json<BrokersAnswer>,
        Read, Read, [], [];
    /// Returns the rebalance in progress.
    ShowRebalance: GET "/v1/brokers/rebalance" -> Json<RebalanceAnswer>,
        Read, Read, [], [];
    /// Starts rebalancing replicas and leaders across zones and brokers.
    StartRebalance: POST "/v1/brokers/rebalance" (Optional<RebalanceRequest>) -> Json<RebalanceAnswer>,
        Write, Admin, [], [Conflict];
    /// Cancels the rebalance in progress. Succeeds even if there is none.
    CancelRebalance: DELETE "/v1/brokers/rebalance" -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Moves all replicas away from a broker and assigns it no new ones. It remains a member.
    DrainBroker: POST "/v1/brokers/{id}/drain" -> Json<WriteHeader>,
        Write, Admin, [MEMBER], [NotFound, Conflict];
    /// Lets a drained broker receive replicas again.
    ActivateBroker: POST "/v1/brokers/{id}/activate" -> Json<WriteHeader>,
        Write, Admin, [MEMBER], [NotFound];
    /// Returns the quotas of Kafka clients.
    ShowQuotas: GET "/v1/quotas" -> Json<QuotasAnswer>,
        Read, Read, [], [];
    /// Sets or removes a quota of Kafka clients.
    SetQuota: PUT "/v1/quotas" (Json<QuotaRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [NotFound, Conflict];
    /// Lists consumer groups, by name.
    ListGroups: GET "/v1/groups" -> Json<GroupsAnswer>,
        PartitionRead, Read(Group), [LIMIT, CONTINUE, NAME_PREFIX, FORWARD], [Conflict, Unreachable];
    /// Returns a consumer group with its members, and its offset and lag in each partition.
    ShowGroup: GET "/v1/groups/{name}" -> Json<GroupAnswer>,
        PartitionRead, Read(Group), [GROUP, FORWARD], [NotFound, Conflict, Unreachable];
    /// Sets the offsets of a consumer group. It must have no members.
    ResetGroup: POST "/v1/groups/{name}/offsets" (Json<ResetRequest>) -> Json<ResetAnswer>,
        PartitionWrite, Operate(Group) + TopicOfBody, [GROUP], [NotFound, Conflict];
    /// Deletes a consumer group and its offsets. It must have no members.
    DeleteGroup: DELETE "/v1/groups/{name}" -> Json<RemovedAnswer>,
        PartitionWrite, Operate(Group), [GROUP], [NotFound, Conflict];
} } }
