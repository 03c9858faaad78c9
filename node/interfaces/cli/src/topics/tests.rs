//! Tests of the commands for topics and consumer groups, against the API with topics in memory.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime"
)]

use crate::test_terminal::TestTerminal;
use api::test_server::TestServer;

/// A terminal that uses `server`.
async fn terminal(server: &TestServer) -> TestTerminal {
    let mut terminal = TestTerminal::new(|asked| panic!("unexpected request {}", asked.line)).await;
    let url = format!("http://{}", server.address);
    terminal
        .variables
        .insert("SEAWORTHY_ENDPOINTS".to_owned(), url);
    terminal
}

/// Runs a command that succeeds. Returns its output.
async fn ok(terminal: &TestTerminal, line: &str) -> String {
    let typed = terminal.run(line).await;
    assert_eq!((typed.code, typed.err.as_str()), (0, ""), "{line}");
    typed.out
}

/// Runs a command that fails with `code`. Returns its message.
async fn fails(terminal: &TestTerminal, code: u8, line: &str) -> String {
    let typed = terminal.run(line).await;
    assert_eq!(typed.code, code, "{line}: {} {}", typed.out, typed.err);
    typed.err
}

/// The text with single spaces between words.
fn squeezed(text: &str) -> String {
    let lines = text.lines();
    let lines = lines.map(|line| line.split_whitespace().collect::<Vec<_>>().join(" ") + "\n");
    lines.collect()
}

#[tokio::test]
async fn brokers_are_listed_rebalanced_and_drained() {
    let server = TestServer::with_streams().await;
    server.add_brokers();
    let terminal = terminal(&server).await;
    let shows = async |line: &str, expected: &str| {
        let text = squeezed(&ok(&terminal, line).await);
        assert!(text.contains(expected), "{line}: {text}");
    };
    shows("broker ls", "1 n1 north active 4 0 n1.invalid:9092\n").await;
    shows("broker rebalance --dry-run", "placed 0 n1 n2 planned\n").await;
    shows("broker ls", "would change 2 partitions").await;
    ok(&terminal, "topic create orders").await;
    let health = terminal.run("cluster health --timeout 2s").await.out;
    assert!(health.contains("would change 2 partitions"), "{health}");

    shows("broker rebalance --max-moves 1", "2 left, 1 at a time").await;
    shows(
        "broker rebalance --status",
        "0 n1 n2 moving\nplaced 0 n1 n2 planned\n",
    )
    .await;
    ok(&terminal, "broker rebalance --cancel").await;
    shows("broker rebalance --status", "no rebalance").await;
    fails(&terminal, 2, "broker rebalance --max-moves 0").await;

    let late = fails(&terminal, 1, "broker drain n1 --wait --wait-timeout 1ms").await;
    assert!(late.contains("4 partitions are left"), "{late}");
    shows("broker ls", "n1 north draining 4").await;
    let refused = terminal.run("broker drain n2").await.err;
    assert!(refused.contains("no other broker is active"), "{refused}");
    ok(&terminal, "broker activate n1").await;
    shows("broker ls", "n1 north active 4").await;

    server
        .status
        .send_modify(|status| status.members[1].release = None);
    let refused = terminal.run("broker rebalance").await.err;
    assert!(refused.contains("n2 would get replicas"), "{refused}");
}

#[tokio::test]
async fn quotas_are_set_listed_and_removed() {
    let server = TestServer::with_streams().await;
    let terminal = terminal(&server).await;
    ok(&terminal, "quota set --user ann --client x --requests 5").await;
    ok(&terminal, "quota set --produce 1KiB --fetch 2KiB").await;
    let listed = squeezed(&ok(&terminal, "quota ls").await);
    assert!(
        listed.ends_with("(default) (all) 1024 2048 -\nann x - - 5\n"),
        "{listed}"
    );
    assert_eq!(
        ok(&terminal, "quota rm").await,
        "quota of each user removed\n"
    );
    fails(&terminal, 3, "quota rm").await;
    fails(&terminal, 2, "quota set --user ann").await;
    fails(&terminal, 2, "quota set --produce 0").await;
}

#[tokio::test]
async fn topics_are_managed() {
    let server = TestServer::with_streams().await;
    let terminal = terminal(&server).await;
    let made = ok(&terminal, "topic create orders -p 2 retention.ms=5000").await;
    assert_eq!(made, "topic orders created: 2 partitions, 1 replica\n");
    let listed = "NAME    PARTITIONS  REPLICAS  HEALTH\norders  2           1         ok\n";
    assert_eq!(ok(&terminal, "topic ls").await, listed);
    ok(
        &terminal,
        "topic set orders -p 3 retention.ms- retention.bytes=9",
    )
    .await;
    let shown = squeezed(&ok(&terminal, "topic inspect orders").await);
    for line in [
        "partitions 3\n",
        "retention.bytes 9 topic\n",
        "retention.ms 604800000 default\n",
        "2 n1 n1 n1 0 0 -\n",
    ] {
        assert!(shown.contains(line), "{line}{shown}");
    }
    for (code, line) in [
        (2, "topic set orders"),
        (2, "topic set orders retention.ms"),
        (2, "topic create a/b"),
        (4, "topic create orders"),
        (3, "topic inspect others"),
    ] {
        fails(&terminal, code, line).await;
    }
    assert_eq!(
        ok(&terminal, "topic rm orders").await,
        "topic orders deleted\n"
    );
}

#[tokio::test]
async fn lines_become_records_and_records_become_lines() {
    let server = TestServer::with_streams().await;
    let mut terminal = terminal(&server).await;
    ok(&terminal, "topic create orders -p 3").await;
    let line = "topic produce orders apples --key b --header trace=7";
    let written = ok(&terminal, line).await;
    assert_eq!(written, "written to partition 2 at offset 0\n");
    terminal
        .files
        .insert("-".to_owned(), "b:pears\na:x:y\nb:last".to_owned());
    let written = ok(&terminal, "topic produce orders -K :").await;
    assert_eq!(written, "3 records written\n");
    let read = ok(&terminal, "topic consume orders -p 2").await;
    assert_eq!(read, "apples\npears\nlast\n");
    let all = ok(&terminal, "topic consume orders").await;
    assert_eq!(all.lines().count(), 4, "{all}");
    let line = "topic consume orders -p 1 --offset=-1 --format %p/%o:%k=%s,";
    assert_eq!(ok(&terminal, line).await, "1/0:a=x:y,");
    let read = ok(&terminal, "topic consume orders -p 2 -o 1 -n 1 --follow").await;
    assert_eq!(read, "pears\n");
    let json = ok(&terminal, "topic consume orders -p 2 -n 1 --output json").await;
    let json: serde_json::Value = serde_json::from_str(&json).unwrap();
    assert_eq!(
        (&json["partition"], &json["value"]),
        (&2.into(), &"apples".into())
    );
    assert_eq!(json["headers"][0]["name"], "trace");
    let long = squeezed(&ok(&terminal, "topic consume orders -p 2 -n 1 --long").await);
    assert!(long.ends_with("2 0 b apples [trace=7]\n"), "{long}");

    terminal
        .files
        .insert("-".to_owned(), "b:x\nbroken\n".to_owned());
    let output = fails(&terminal, 1, "topic produce orders -K :").await;
    assert!(
        output.contains("1 record written") && output.contains("broken"),
        "{output}"
    );
    for (code, line) in [
        (2, "topic consume orders -p 7"),
        (2, "topic consume orders -o newest"),
        (2, "topic consume orders --format %x"),
        (1, "topic consume orders -p 1 -o 99"),
        (3, "topic consume others"),
    ] {
        fails(&terminal, code, line).await;
    }
}

#[tokio::test]
async fn groups_are_shown_and_reset() {
    let server = TestServer::with_streams().await;
    let terminal = terminal(&server).await;
    ok(&terminal, "topic create orders").await;
    ok(&terminal, "topic produce orders a").await;
    ok(&terminal, "topic produce orders b").await;
    let dry = "group reset-offsets readers --topic orders --to 1 --dry-run";
    let output = ok(&terminal, dry).await;
    let table = "TOPIC   PARTITION  BEFORE  AFTER\norders  0          -       1\n";
    assert_eq!(output, format!("{table}dry run: nothing was changed\n"));
    fails(&terminal, 3, "group inspect readers").await;
    let output = ok(
        &terminal,
        "group reset-offsets readers --topic orders --to 1",
    )
    .await;
    assert_eq!(output, table);
    let listed = "NAME     STATE  MEMBERS  TOPICS\nreaders  Empty  0        orders\n";
    assert_eq!(ok(&terminal, "group ls").await, listed);
    let shown = squeezed(&ok(&terminal, "group inspect readers").await);
    assert!(shown.contains("lag 1\n"), "{shown}");
    assert!(shown.contains("orders 0 1 2 1 - - -\n"), "{shown}");
    ok(&terminal, "group reset-offsets readers --since 1h").await;
    let shown = squeezed(&ok(&terminal, "group inspect readers").await);
    assert!(shown.contains("lag 2\n"), "{shown}");
    fails(&terminal, 2, "group reset-offsets readers").await;
    fails(&terminal, 2, "group reset-offsets readers --to newest").await;
    assert_eq!(
        ok(&terminal, "group rm readers").await,
        "group readers deleted\n"
    );
}
