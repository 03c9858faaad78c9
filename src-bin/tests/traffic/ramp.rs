//! Ramps, error budgets and switches, from the command line to the proxy.

use super::{PROGRAM, WAIT_TIMEOUT, Worker, shell};
use crate::common::{Server, ask, free_ports, leader, three, until, whole};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};

/// The response of a route. Empty after an error.
fn work(to: SocketAddr) -> String {
    let mut answer = String::new();
    let asked = TcpStream::connect(to).and_then(|mut stream| {
        stream.set_read_timeout(Some(WAIT_TIMEOUT))?;
        stream.write_all(b"GET /work HTTP/1.1\r\nhost: web\r\nconnection: close\r\n\r\n")?;
        stream.read_to_string(&mut answer)
    });
    asked.map(|_| answer).unwrap_or_default()
}

/// T-30, N-S9, N-F6, N-F12, N-F13.
#[test]
fn a_ramp_rejects_a_bad_version_and_outlives_its_leader() {
    let dir = tempfile::tempdir().unwrap();
    let mut servers = three(dir.path());
    servers.iter_mut().for_each(Server::start);
    whole(&servers);
    let endpoints: Vec<String> = servers
        .iter()
        .map(|server| server.http.to_string())
        .collect();
    let program = format!(
        "{PROGRAM} --timeout 60s --endpoints {}",
        endpoints.join(",")
    );
    // Each of the commands can be repeated.
    let run = |line: &str| {
        until(WAIT_TIMEOUT, line, || {
            let (is_good, output) = shell(dir.path(), &format!("{program} {line}"));
            is_good.then_some(output)
        })
    };
    let token: Value = until(WAIT_TIMEOUT, "a token", || {
        ask(servers[0].http, "POST", "/v1/tokens", "{}").ok()
    });
    let (token, route) = (token["token"].as_str().unwrap(), free_ports(1)[0]);
    let _worker = Worker::start(dir.path(), 1, &servers, token, route.port());
    let apply = |look: &str, calls_min: u32| {
        let ramp = json!({
            "steps_percent": [50, 100],
            "hold_ms": 1_000,
            // A busy machine can cause a few timeouts.
            "errors_max_percent": 40,
            "calls_min": calls_min,
        });
        let spec = json!({
            "name": "web",
            "command": [std::env::current_exe().unwrap(), "--exact", "traffic::task_server", "--nocapture"],
            "env": { "LOOK": look },
            "routes": [{ "host": "web", "port": route.port(), "target": 80 }],
            "health": {
                "check": { "tcp": { "port": 80 } },
                "interval_ms": 200,
                "start_period_ms": 90_000,
            },
            "update": { "monitor_ms": 0, "ramp": ramp },
            "slo": { "objective_percent": 99.9 },
            "feature": { "name": "shop" },
        });
        std::fs::write(dir.path().join("web.json"), spec.to_string()).unwrap();
        run("service apply web.json");
    };
    let call_until = |part: &str| {
        until(WAIT_TIMEOUT, part, || {
            work(route).contains(part).then_some(())
        });
    };
    let call_until_shown = |line: &str, part: &str| {
        until(WAIT_TIMEOUT, part, || {
            (0..4).for_each(|_| drop(work(route)));
            run(line).contains(part).then_some(())
        });
    };
    let events = "events --service web --limit 1000";
    apply("old", 4);
    call_until("old");

    // The version passes its health check, and fails its calls. No number of calls lets it pass.
    apply("bad", u32::MAX);
    call_until_shown(
        events,
        "rollout of service web aborted at 50 % of the calls",
    );
    call_until_shown(events, "rollback of service web completed");
    let traffic: Value = serde_json::from_str(&run("service traffic web --output json")).unwrap();
    assert!(
        traffic["budget"]["left_percent"].as_f64().unwrap() < 0.0,
        "{traffic}"
    );
    assert!(
        traffic["latency"]["p95_us"].as_u64().unwrap() > 10_000,
        "{traffic}"
    );

    // Without calls the step waits, so the next leader has to end it.
    apply("new", 4);
    until(WAIT_TIMEOUT, "the first step", || {
        run("service explain web")
            .contains("gets 50 %")
            .then_some(())
    });
    let first = leader(&servers);
    servers[first].kill();
    call_until_shown(
        events,
        "rollout of service web passed at 100 % of the calls",
    );
    call_until("new");

    run("service traffic stop web");
    call_until("an operator has limited");
    call_until_shown("service explain web", "root cause of failing requests: web");
    run("service traffic resume web --gradual");
    call_until_shown(events, "resume of service web passed at 100 % of the calls");
    run("feature disable shop");
    call_until(" 503 ");
    run("feature enable shop");
    call_until("new");
    assert!(run("cluster degradation set severe").contains("50 %"));
    call_until(" 503 ");
    let (is_healthy, health) = shell(dir.path(), &format!("{program} cluster health"));
    assert!(
        !is_healthy && health.contains("level is severe"),
        "{health}"
    );
}
