//! What the runbooks tell an operator to type exists here, or gets an answer with what to use.
//!
//! The lists have each command and path of the runbooks (docs/reference/runbooks.md) once for each
//! set of flags, without the name of the program and with values of our own.
#![expect(clippy::disallowed_methods, reason = "#[tokio::test] builds a runtime")]

use crate::alias;
use crate::args::Cli;
use crate::test_terminal::TestTerminal;
use api::test_server::TestServer;
use clap::Parser;

/// Command lines that run, directly or through an alias.
const COMMANDS: &str = "
    version | ps | logs web -f | up -f c.yaml | stack logs shop -f
    node ls | node list | node rm m2 | node demote m2 | node promote m2
    node update w1 --availability drain | node update w1 --availability active
    service ls | service list | service ps | service ps web | service inspect web
    service create -f web.yaml | service create web --replicas 5 | service delete web
    service update web --replicas 2 | service update web --image web:2
    service dependency-map | service find-root-failure | error-budget status
    feature disable --category=a
    cluster token create --role manager | cluster join-token manager
    cluster status | cluster health | cluster health-score | cluster check-partition
    cluster verify-consistency | raft status | raft leader | raft snapshot create
    backup list | site failover --to=west";

/// Command lines that get an answer.
const ANSWERED: &str = "
    cluster init --advertise-addr a:1 --listen-addr a:1 | cluster init --restore
    cluster init --raft-heartbeat-timeout 1s --raft-election-timeout 1s
    cluster join --leader a:1 --token t --role manager
    manager join --token t --manager a:1 --advertise-addr a:2
    cluster join-token manager --manager a:1 | cluster info --manager a:1
    cluster recover --force --data-dir d
    node ls --format {{.ID}}

    up -d | down | stack deploy -c c.yaml shop | service stop web | swarm init

    --config c.yaml --validate
    --validate-config

    cluster scale --add-nodes=2 | cluster health --format=summary
    health verify --strict
    raft status --node=a | raft quorum-status --node=a | raft log compact
    node list --unhealthy | node list --format=json | node drain --node=a | node restart --node=a
    node fence --node=a --force | node rejoin --node=a --force-resync | node replace --node=a
    node is-healthy --node=a | node resize --memory=1G --cpu=1
    partition identify-majority | partition list-minority
    logs tail --service=a | deploy rollback --version=1
    circuit-breaker status | circuit-breaker state --service=a | circuit-breaker reset-all
    circuit-breaker reset --service=a
    rate-limit status | rate-limit set --rps=1 --burst=2 | load-shed enable --threshold=80
    bulkhead status | bulkhead enable --service=all
    degradation set --level=emergency
    traffic set --percent=10 | traffic prioritize --class=a | traffic stop
    traffic resume --gradual
    metrics list | metrics get --name=a --aggregate=max | metrics check-health
    metrics error-rate --window=5m | metrics growth-rate --window=30d | alerts list --active
    resource status | memory profile --output=mem.prof | capacity predict --growth=1
    site set-readonly --site=a | site promote --site=a | site verify --site=a
    site prepare --site=a | site activate --site=a | dns update --primary=a
    replication wait-sync --timeout=10s | replication lag --format=table
    backup create --type=full | backup create --type=full --tag=a
    backup list --limit=1 --type=full | backup verify --id=a | backup restore --id=a
    backup restore --id=a --target=b | wal replay --since=a --target=b | data verify --site=a
    test-env create --name=a | test-env destroy --name=a | test run --suite=a --env=b";

/// Requests that have a route.
const ROUTED: &str = "
    GET /health | GET /health/ready | GET /health/live | GET /metrics | GET /stats
    GET /cluster/nodes | GET /cluster/leader | POST /admin/snapshot | GET /raft/state
    GET /admin/raft/status | POST /admin/raft/snapshot | GET /admin/slow-queries
    GET /admin/cluster/members | POST /admin/cluster/leave | GET /admin/topics
    GET /admin/partitions | GET /admin/partitions/health | POST /admin/partitions/rebalance
    GET /admin/partitions/rebalance-status | POST /admin/brokers/2/drain
    GET /admin/brokers/2/partitions | GET /admin/metadata/export | POST /admin/readonly
    GET /debug/pprof/profile | GET /debug/pprof/profile?seconds=30 | GET /debug/pprof/heap";

/// Requests whose error says what to use.
const HINTED: &str = "
    POST /cluster/join | POST /cluster/remove
    GET /health/detailed | GET /raft/health | GET /replication/status
    GET /resilience/circuit-breakers
    POST /admin/storage/compact | POST /admin/storage/compact?aggressive=true
    POST /admin/storage/rebuild-index | POST /admin/quotas
    GET /debug/pprof/goroutine?debug=2";

fn items(list: &str) -> impl Iterator<Item = &str> {
    let items = list.split(['\n', '|']).map(str::trim);
    items.filter(|item| !item.is_empty())
}

#[test]
fn commands_of_the_runbooks_are_accepted() {
    for line in items(COMMANDS) {
        let words = std::iter::once("seaworthy").chain(line.split(' '));
        let parsed = Cli::try_parse_from(alias::expand(words.map(str::to_owned).collect()));
        assert!(parsed.is_ok(), "{line}: {}", parsed.unwrap_err());
    }
}

#[tokio::test]
async fn other_commands_of_the_runbooks_say_what_to_use() {
    let terminal = TestTerminal::new(|asked| panic!("{asked:?}")).await;
    let mut unanswered = Vec::new();
    for line in items(ANSWERED) {
        let run = terminal.run(line).await;
        if run.code != 2 || !run.err.contains(". Instead: ") {
            unanswered.push(format!("{line}: {}", run.err));
        }
    }
    assert!(unanswered.is_empty(), "{}", unanswered.join("\n"));
    // Other mistakes get the message of the parser.
    for line in ["node", "node lst", "node ls --strict"] {
        assert!(!terminal.run(line).await.err.contains("Instead"), "{line}");
    }
}

#[tokio::test]
async fn paths_of_the_runbooks_exist_or_say_what_to_use() {
    let world = TestServer::with_streams().await;
    let send = async |request: &str| {
        let (method, target) = request.split_once(' ').unwrap();
        world.request(method, target, b"").await
    };
    for request in items(ROUTED) {
        let (status, text) = send(request).await;
        let is_missing = status == 405 || text.contains("there is no route");
        assert!(!is_missing, "{request}: {text}");
    }
    for request in items(HINTED) {
        let (status, text) = send(request).await;
        let has_hint = text.contains("\"hint\"") && !text.contains("did you mean");
        assert!(status == 404 && has_hint, "{request}: {text}");
    }
    world.stop().await;
}
