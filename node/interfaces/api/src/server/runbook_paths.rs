//! Paths that runbooks of earlier products call and that do not exist here, with what to use
//! instead. Aliases that do exist are in the list of operations.

/// The first segments of a path, and the hint for a request to it.
const PATHS: &[(&str, &str)] = &[
    (
        "/cluster/join",
        "use POST /v1/cluster/members, or start the manager with a token",
    ),
    ("/cluster/remove", "use DELETE /v1/cluster/members/{id}"),
    ("/health/detailed", "use GET /health"),
    ("/raft/health", "use GET /health: `components.raft`"),
    (
        "/replication/status",
        "use GET /v1/cluster: `members` have their lag",
    ),
    (
        "/resilience/circuit-breakers",
        "use GET /v1/services/{name}/traffic; to reset them, POST /v1/traffic/reset",
    ),
    ("/admin/brokers", "use GET /v1/brokers"),
    (
        "/admin/storage/compact",
        "retention runs every 10 s and compaction every 30 s; to free more, lower `retention.ms`, `retention.bytes` or `min.cleanable.dirty.ratio`: PUT /v1/topics/{name}/settings",
    ),
    (
        "/admin/storage/rebuild-index",
        "no action is needed: a broker rebuilds corrupt indexes when it starts",
    ),
    (
        "/admin/quotas",
        "use PUT /v1/quotas with `produce_bytes_per_s` or `requests_per_s`: `produce_rate` has no unit",
    ),
    (
        "/debug/pprof",
        "use GET /debug/pprof/profile or /debug/pprof/heap; for threads, GET /v1/admin/profile with `duration_ms`",
    ),
];

/// What to use instead of a path; none if no runbook has it.
pub(crate) fn hint(path: &str) -> Option<&'static str> {
    let fits = |known: &str| {
        let rest = path.strip_prefix(known);
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
    };
    let found = PATHS.iter().filter(|(known, _)| fits(known));
    let longest = found.max_by_key(|(known, _)| known.len());
    longest.map(|(_, hint)| *hint)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::server::routes::matches;
    use api_types::operations::ROUTES;

    #[test]
    fn hints_name_routes_that_exist() {
        for (path, hint) in PATHS {
            let exists = ROUTES.iter().any(|route| matches(route.path, path));
            assert!(!exists, "{path} exists");
            let words = hint.split([' ', ',', ';', ':']);
            for named in words.filter(|word| word.starts_with('/')) {
                let found = ROUTES.iter().any(|route| matches(route.path, named));
                assert!(found, "{path}: {named}");
            }
        }
        assert!(hint("/admin/brokers/3").is_some());
        assert_eq!(hint("/admin/brokersx"), None);
    }
}
