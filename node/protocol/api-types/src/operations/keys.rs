//! Operations on keys.

#[rustfmt::skip]
macro_rules! keys_rows { ($($earlier:tt)*) => { collect_rows! { $($earlier)*
    // Keys.

    /// Writes a key. The request body is the value.
    PutKey: PUT "/v1/kv/{*key}" (Raw) -> Stored<PutAnswer>,
        SessionWrite, Operate(Key), [KEY, IF_VERSION, IF_MOD_REVISION, IF_ABSENT, LEASE, PREV],
        [PreconditionFailed, LeaseNotFound];
    /// Reads a key.
    GetKey: GET "/v1/kv/{*key}" -> JsonOrBytes<GetAnswer>,
        Read, Read(Key), [KEY, REVISION], [TooLarge, NotFound, Compacted, FutureRevision];
    /// Deletes a key. Succeeds even if the key does not exist.
    DeleteKey: DELETE "/v1/kv/{*key}" -> Json<DeleteAnswer>,
        SessionWrite, Operate(Key), [KEY, IF_VERSION, IF_MOD_REVISION, IF_ABSENT, PREV],
        [PreconditionFailed];
    /// Reads a range of keys, in pages.
    GetRange: GET "/v1/kv" -> Json<RangeAnswer>,
        Read, Read(Key),
        [PREFIX, START, END, RANGE_LIMIT, AFTER_KEY, KEYS_ONLY, COUNT_ONLY, REVISION],
        [TooLarge, Compacted, FutureRevision];
    /// Deletes a range of keys at one revision.
    DeleteRange: DELETE "/v1/kv" -> Json<DeleteAnswer>,
        SessionWrite, Operate(Key), [PREFIX, START, END, DELETE_LIMIT, PREV], [];
    /// Runs a transaction: evaluates comparisons, then applies one of two lists of operations at
    /// one revision.
    Transact: POST "/v1/txn" (Json<TxnRequest>) -> Json<TxnAnswer>,
        SessionWrite, Operate, [], [LeaseNotFound];
    /// Compacts the history up to and including a revision.
    Compact: POST "/v1/compact" (Json<CompactRequest>) -> Json<WriteHeader>,
        SessionWrite, Admin, [], [Compacted, FutureRevision];
    /// Starts an import from etcd into a cluster without keys. Keys cannot be written until the
    /// import finishes.
    StartKeyImport: POST "/v1/import" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Stages or installs imported keys. A request that does neither advances the work left over
    /// from starting or installing the import, and fails with `precondition_failed` while any
    /// remains.
    ContinueKeyImport: PUT "/v1/import" (Json<crate::kv::KeyImportRequest>) -> Json<WriteHeader>,
        IdempotentWrite, Admin, [], [Conflict, PreconditionFailed];
    /// Cancels an import that has not been installed yet.
    CancelKeyImport: DELETE "/v1/import" -> Json<WriteHeader>,
        Write, Admin, [], [Conflict];
    /// Watches keys. Streams server-sent events: `put`, `delete`, `progress`, `compacted` and
    /// `error`.
    WatchKeys: GET "/v1/watch" -> Events,
        Stream, Read(Key), [WATCHED_KEY, PREFIX, START, END, FROM, LAST_EVENT_ID], [Compacted];
    /// Grants a lease.
    GrantLease: POST "/v1/leases" (Json<LeaseRequest>) -> Created<LeaseAnswer>,
        SessionWrite, Operate, [], [];
    /// Renews a lease.
    KeepLease: POST "/v1/leases/{id}/keepalive" -> Json<LeaseAnswer>,
        IdempotentWrite, Operate, [LEASE_ID], [LeaseNotFound];
    /// Revokes a lease and deletes its keys.
    RevokeLease: DELETE "/v1/leases/{id}" -> Json<WriteHeader>,
        SessionWrite, Operate, [LEASE_ID], [LeaseNotFound];
    /// Opens a client session. Within a session, a retried write is applied only once. The cluster
    /// closes idle sessions.
    OpenSession: POST "/v1/sessions" -> Created<SessionAnswer>,
        IdempotentWrite, Operate, [], [];
    /// Closes a client session.
    CloseSession: DELETE "/v1/sessions/{id}" -> Json<WriteHeader>,
        Write, Operate, [SESSION_ID], [SessionUnknown];
} } }
