//! Operations on the cluster as a whole.

#[rustfmt::skip]
macro_rules! cluster_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // The cluster.

    /// Returns the leader and the members with their replication state.
    ShowCluster: GET "/v1/cluster" -> Json<ClusterAnswer>,
        Node, Read, [LINEARIZABLE], [NoLeader, NotLeader, Timeout];
    /// Returns the addresses of the managers, and the CA. Any API key may request them.
    Discover: GET "/v1/cluster/discovery" -> Json<Discovery>,
        Read, Read, [], [];
    /// Returns the cluster's health conditions. This manager queries the other managers and the
    /// workers, for up to three seconds.
    ShowManagersHealth: GET "/v1/cluster/health" -> Json<ManagersHealthAnswer>,
        Node, Read, [], [];
    /// Creates or replaces a webhook, which is notified when a health condition fires or resolves.
    SetWebhook: PUT "/v1/webhooks/{name}" (Json<WebhookRequest>) -> Json<WriteHeader>,
        Write, Admin, [WEBHOOK], [Conflict];
    /// Lists all webhooks, without their URLs.
    ListWebhooks: GET "/v1/webhooks" -> Json<WebhooksAnswer>, Read, Admin, [], [];
    /// Sends a test notification from this manager. Takes up to four seconds.
    TestWebhook: POST "/v1/webhooks/{name}/test" -> Json<WebhookTested>,
        Write, Admin, [WEBHOOK], [NotFound];
    /// Removes a webhook. Its firing alerts are not resolved.
    RemoveWebhook: DELETE "/v1/webhooks/{name}" -> Json<WriteHeader>,
        Write, Admin, [WEBHOOK], [NotFound, Conflict];
    /// Dry run: shows what would happen if machines failed or were drained.
    PredictFaults: POST "/v1/cluster/what-if" (Json<WhatIfRequest>) -> Json<WhatIfAnswer>,
        Read, Read, [], [TooLarge, NotFound];
    /// Returns the single points of failure, each with the change that removes it.
    ShowRisks: GET "/v1/cluster/risks" -> Json<RisksAnswer>, Read, Read, [], [];
    /// Returns which managers and workers this manager can reach. Takes up to three seconds.
    ShowLinks: GET "/v1/cluster/links" -> Json<LinksAnswer>,
        Node, Read, [], [];
    /// Returns the hashes of this manager's recent states.
    VerifyState: POST "/v1/cluster/verify" (Json<VerifyRequest>) -> Json<VerifyAnswer>,
        Node, Admin, [], [Conflict, NoLeader, Timeout, ShuttingDown, Poisoned];
    /// Returns hashes of this manager's replica of a partition.
    VerifyReplica: POST "/v1/cluster/verify/replica" (Json<ReplicaRequest>) -> Json<ReplicaAnswer>,
        Node, Admin, [], [NoLeader, Timeout, ShuttingDown, Poisoned];
    /// Returns the settings for an external load balancer.
    ShowBalancer: GET "/v1/cluster/balancer" -> Json<BalancerResponse>,
        Read, Read, [], [];
    /// Sets the health check port for an external load balancer, and which proxies are trusted to
    /// report client addresses.
    SetBalancer: PUT "/v1/cluster/balancer" (Json<BalancerRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Returns the settings of automatic repair, and the repair in progress.
    ShowRepair: GET "/v1/cluster/repair" -> Json<RepairAnswer>,
        Read, Read, [], [];
    /// Enables or disables automatic repair, in which the leader replaces failed voters with spare
    /// managers.
    SetRepair: PUT "/v1/cluster/repair" (Json<RepairRequest>) -> Json<WriteHeader>,
        Write, Admin + Tokens, [], [NotFound, Conflict];
    /// For `seaworthy join`: returns this manager's time, and connects back to the new machine.
    /// Takes up to three seconds. Accepts a join token.
    CheckJoin: POST "/v1/cluster/join-check" (Json<JoinCheckRequest>) -> Json<JoinCheckResponse>,
        Node, Admin, [], [];
    /// Adds a member as a learner, which has no vote.
    AddMember: POST "/v1/cluster/members" (Json<MemberRequest>) -> Created<MemberAnswer>,
        Write, Admin + AllPermissions, [], [Conflict];
    /// Removes a member from the cluster. Its partition replicas first move to other managers. If
    /// that takes longer than the timeout, the response is a `conflict` error with `retryable` set.
    RemoveMember: DELETE "/v1/cluster/members/{id}" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER, LOSE_RECORDS], [NotFound, Conflict];
    /// Promotes a learner that has caught up to a voter.
    PromoteMember: POST "/v1/cluster/members/{id}/promote" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER], [NotFound, Conflict];
    /// Demotes a voter to a learner until it is promoted again. A leader first transfers
    /// leadership.
    DemoteMember: POST "/v1/cluster/members/{id}/demote" -> Json<MemberAnswer>,
        Write, Admin + Tokens, [MEMBER], [NotFound, Conflict];
    /// Transfers leadership to another member.
    TransferLeadership: POST "/v1/cluster/transfer" (Optional<TransferRequest>) -> Json<MemberAnswer>,
        Write, Admin, [], [NotFound, Conflict];
    /// Raises the feature level of the cluster. A `conflict` error lists the nodes that do not
    /// support the new level.
    UpgradeCluster: POST "/v1/cluster/upgrade" (Optional<UpgradeRequest>) -> Json<UpgradeAnswer>,
        Write, Admin, [], [Conflict];
    /// Returns whether the cluster is read-only.
    ShowReadOnly: GET "/v1/cluster/read-only" -> Json<ReadOnlyAnswer>,
        Read, Read, [], [];
    /// Turns read-only mode on or off. While it is on, requests that change keys, services,
    /// secrets, volumes, topics or records are rejected. Tasks and leases are not affected.
    SetReadOnly: PUT "/v1/cluster/read-only" (Json<ReadOnlyRequest>) -> Json<WriteHeader>,
        Write, Admin, [], [];
    /// Restarts this manager: it transfers leadership, stops, and starts the installed binary.
    RestartManager: POST "/v1/admin/restart" -> Json<RestartAnswer>,
        Node, Admin, [], [Conflict];
    /// Takes a snapshot on this node. Responds when it is durable.
    TakeSnapshot: POST "/v1/admin/snapshot" -> Json<SnapshotAnswer>,
        Node, Admin, [], [NoLeader, Timeout, Conflict, ReadOnly, ShuttingDown, Poisoned];
} } }
