//! Networks, names and routes with real containers, on machines that are network namespaces.
#![expect(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    clippy::disallowed_macros,
    clippy::unwrap_used,
    reason = "these tests run the program as the operating system does"
)]

#[path = "../common/mod.rs"]
mod common;
mod machine;

use machine::{Machine, web_image};
use serde_json::{Value, json};
use std::net::UdpSocket;

const CURL: &str = "curl -sS --fail-with-body -m 30";
/// Lists what workers have added to the network of a machine.
const LEFTOVERS: &str = "ip netns list; (ip -br link; nft list tables) | grep 'sw[bv]' || true";

/// The name server of a machine: this test binary. It knows only `outside.test`, as 192.0.2.2.
#[test]
fn name_server() {
    let Ok(address) = std::env::var("NAME_SERVER") else {
        return; // An ordinary run of the tests.
    };
    let (socket, mut query) = (UdpSocket::bind(address).unwrap(), [0; 512]);
    while let Ok((length, from)) = socket.recv_from(&mut query) {
        let mut response = query[..length].to_vec();
        response[2..4].copy_from_slice(b"\x81\x80");
        if response.ends_with(b"\x07outside\x04test\0\0\x01\0\x01") {
            response[7] = 1;
            response.extend([0xc0, 12, 0, 1, 0, 1, 0, 0, 0, 9, 0, 4, 192, 0, 2, 2]);
        }
        socket.send_to(&response, from).unwrap();
    }
}

/// The script that creates a service.
fn create(spec: Value) -> String {
    format!("echo '{spec}' > spec.json; $S service create -f spec.json")
}

fn on(worker: &str) -> Value {
    json!({ "constraints": [format!("node.name == {worker}")] })
}

/// The script that runs `script` in the container behind `address`.
fn inside(address: &str, script: &str) -> String {
    format!("{CURL} {address}/cgi-bin/sh -d '{script}'")
}

/// The script with which the container `shop-app` gets a page.
fn app_gets(url: &str) -> String {
    inside("192.0.2.1:8080", &format!("wget -qO- http://{url}"))
}

fn worker(number: u8) -> String {
    format!(
        "$S worker start --join 192.0.2.1:8001 --token-file token --name w{number} --data-dir w{number} --listen 192.0.2.{number}:8200 --container-network 10.9.0.0/20"
    )
}

#[test]
fn containers_reach_each_other_by_name_across_machines() {
    if !machine::is_possible() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (one, two) = (&Machine::boot(dir.path()), &Machine::boot(dir.path()));
    one.connect(two);
    let node = r#"name = "n1"
        data_dir = "n1"
        listen = { http = "192.0.2.1:8001", peer = "192.0.2.1:8101" }
        cluster.members = [{ name = "n1", http = "192.0.2.1:8001", peer = "192.0.2.1:8101" }]"#;
    one.run(&format!("echo '{node}' > node.toml"));
    one.start("n1", "$S server --config node.toml");
    one.run("echo export SEAWORTHY_ENDPOINTS=192.0.2.1:8001 > env");
    one.wait("$S key admin --data-dir n1 | grep export >> env", "");
    one.wait("$S cluster token > token", "");
    one.start("w1", &worker(1));
    two.start("w2", &worker(2));
    let tests = std::env::current_exe().unwrap();
    one.start(
        "dns",
        &format!(
            "NAME_SERVER=127.0.0.53:53 {} --exact name_server",
            tests.display()
        ),
    );

    create_services(one);
    names_lead_to_tasks(one);
    calls_have_their_callers(one);
    only_the_intended_ways_are_open(one, two);
    routes_use_the_newest_certificate(one, two);
    restarts_without_managers_change_nothing(one, two);

    for (machine, worker) in [(one, "w1"), (two, "w2")] {
        machine.stop(worker, "QUIT");
        assert_eq!(machine.run(LEFTOVERS), "");
        machine.wait("! cat /proc/[0-9]*/comm | grep seaworthy-proxy", "");
    }
}

fn create_services(one: &Machine) {
    let image = web_image(one);
    let health = json!({ "check": { "http": { "port": 80, "path": "/" } } });
    for spec in [
        json!({ "name": "web", "image": image, "replicas": 2, "placement": on("w2"), "health": health,
            "ports": [{ "host": 80 }], "expose": [81], "restart": { "delay_ms": 10 },
            "routes": [{ "host": "web.test", "target": 80, "certificate": "pem" }] }),
        json!({ "name": "shop-app", "stack": "shop", "image": image, "placement": on("w1"),
            "ports": [{ "host": 8080, "target": 80 }, { "host": 81, "mode": "host" }] }),
        json!({ "name": "shop-my-db", "stack": "shop", "image": image, "placement": on("w2") }),
        json!({ "name": "my-db", "placement": on("w1"), "expose": [80], "upstreams": ["2.web:81"],
            "command": ["sh", "-c", "echo $SEAWORTHY_ADDRESS_2_WEB_81 > index.html; exec busybox httpd -f -p $PORT"] }),
    ] {
        one.run(&create(spec));
    }
}

fn names_lead_to_tasks(one: &Machine) {
    // Two copies listen on port 80 of one worker, and port 80 of the other worker leads to both.
    for name in ["web-1", "web-2"] {
        one.wait(&format!("{CURL} 192.0.2.1"), name);
    }
    one.wait(&app_gets("web.seaworthy.internal"), "web-");
    for (url, name) in [
        ("2.web.seaworthy.internal", "web-2"),
        ("2.web.seaworthy.internal:81", "web-2"),
        ("1.web.seaworthy.internal", "web-1"),
        ("app", "shop-app-1"),
    ] {
        assert_eq!(one.run(&app_gets(url)), name);
    }
    assert!(
        one.run(&app_gets("3.web.seaworthy.internal"))
            .contains("bad address")
    );
    assert!(
        one.run(&app_gets("web")).contains("bad address"),
        "not of its stack"
    );
    // Only the image names this port. Outside of the stack, the name is that of the command task.
    one.wait(&app_gets("my_db"), "shop-my-db-1");
    let upstream = inside("192.0.2.2", "wget -qO- http://my-db");
    one.wait(&upstream, "127.0.0.1:");
    assert_eq!(one.run(&format!("{CURL} $({upstream})")), "web-2");
    one.wait(
        &inside("192.0.2.2", "wget -qO- http://shop-app:81"),
        "shop-app-1",
    );
}

fn calls_have_their_callers(one: &Machine) {
    // A container calls a published port of its own worker, and a port that a service lacks.
    assert_eq!(one.run(&app_gets("192.0.2.1:8080")), "shop-app-1");
    one.run(&inside("192.0.2.2", "wget -qO- http://my-db:99"));
    let pairs = |command: &str| {
        let script = format!("{command} | sed -n '/^CALLER/,$p' | awk 'NR > 1 {{ print $1, $2 }}'");
        one.run(&script).replace('\n', ", ")
    };
    assert_eq!(
        pairs("$S service traffic"),
        "(outside) shop-app, (outside) web, my-db web, shop-app shop-app, shop-app shop-my-db, \
         shop-app web, web my-db, web shop-app"
    );
    assert_eq!(pairs("$S service traffic my-db"), "my-db web, web my-db");
    one.run("$S service traffic | grep -E '^web +my-db +[0-9]+ +[1-9]'");
    // A key does not learn the names of services that it may not read.
    one.run("$S key create shop --grant read:service/shop- | grep -o 'swk-.*' > shop.key");
    let limited = "SEAWORTHY_API_KEY=$(cat shop.key) $S service traffic";
    assert_eq!(
        pairs(&format!("{limited} shop-app")),
        "(outside) shop-app, shop-app shop-app, shop-app shop-my-db"
    );
    one.refuses(limited, "the right `read`");
}

fn only_the_intended_ways_are_open(one: &Machine, two: &Machine) {
    // The way out, with a name that the name server of the machine knows.
    assert!(one.run(&app_gets("outside.test")).starts_with("web-"));
    // A host port keeps the address of the client, and also answers on the loopback address.
    assert!(
        two.run(&inside("192.0.2.1:81", "echo $REMOTE_ADDR"))
            .contains("192.0.2.2")
    );
    assert_eq!(one.run(&format!("{CURL} 127.0.0.1:81")), "shop-app-1");
    // It cannot be a port that the machine uses.
    one.run("$S service create ssh --image oci:$PWD/image --publish 8001/host --constraint node.name==w1");
    two.wait("$S service ps ssh", "cannot use host port 8001");
    one.run("$S service rm ssh");
    // Task ports are for workers only.
    two.run("ip address add 192.0.2.9/24 dev lan");
    let port = one.run("nft list ruleset | awk '/tcp dport 2/ { print $3 }'");
    assert_eq!(two.run(&format!("{CURL} 192.0.2.1:{port}")), "shop-app-1");
    two.refuses(
        &format!("{CURL} --interface 192.0.2.9 192.0.2.1:{port}"),
        "(7)",
    );
    // A container cannot take the address of another one.
    let enter = "nsenter -n -t $(cat w1/tasks/*/bundle/pid)";
    let ping = |from: &str| format!("{enter} busybox ping -c 1 -W 1 {from} 10.9.0.1");
    one.wait(&ping(""), "");
    one.run(&format!("{enter} ip address add 10.9.7.7/21 dev eth0"));
    one.refuses(&ping("-I 10.9.7.7"), "100% packet loss");
    // A neighbour cannot route to a container.
    let address = one.run(&inside("192.0.2.1:81", "hostname -i"));
    two.refuses(
        &format!("ip route add {address} via 192.0.2.1; {CURL} -m 0.3 {address}"),
        "(28)",
    );
}

fn routes_use_the_newest_certificate(one: &Machine, two: &Machine) {
    for verb in ["create", "update"] {
        one.run(&format!(
            "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=web.test -keyout key -out cert
            cat cert key | $S secret {verb} pem --from-stdin"
        ));
        one.wait(&https(), "web-");
        two.wait(&https(), "web-");
    }
    one.run("grep -q web.test w1/endpoints.json; ! grep -rF -e \"$(sed -n 3p key)\" w1 n1");
    one.refuses(&format!("{} -H 'Host: other.test'", https()), "no route");
    one.refuses("$S secret rm pem", "web");
    one.refuses(
        "$S service create thief --route web.test/login=80,own -- true",
        "different certificates",
    );
}

fn https() -> String {
    format!("{CURL} --cacert cert --resolve web.test:443:127.0.0.1 https://web.test")
}

fn restarts_without_managers_change_nothing(one: &Machine, two: &Machine) {
    let address = one.run(&inside(
        "192.0.2.1:81",
        "nslookup -type=a 2.web.seaworthy.internal | awk \"/^Address: / { print \\$2 }\"",
    ));
    one.wait("cat w1/endpoints.json", r#""pem":{"version":2"#);
    let containers = "cat w?/tasks/*/bundle/pid";
    let before = one.run(containers);
    one.stop("n1", "KILL");
    two.stop("w2", "TERM");
    assert_eq!(
        one.run(&app_gets("2.web.seaworthy.internal")),
        "web-2",
        "without its worker"
    );
    one.stop("w1", "KILL");
    // No worker runs. This name has no address on the second machine yet.
    assert_eq!(one.run(&app_gets("my-db")), "shop-my-db-1");
    assert!(one.run(&app_gets("outside.test")).starts_with("web-"));
    assert!(one.run(&https()).starts_with("web-"));
    let unknown = inside("192.0.2.2", "wget -qO- http://1.shop-my-db");
    assert_eq!(two.run(&unknown), "shop-my-db-1");
    // With another option the first worker replaces its proxy, as after an upgrade.
    one.start("w1", &format!("{} --log info,node=info", worker(1)));
    two.start("w2", &worker(2));
    one.wait("cat w1.log", "the replaced proxy keeps");
    assert_eq!(one.run(&format!("{CURL} 127.0.0.1:81")), "shop-app-1");
    one.wait(&app_gets(&address), "web-2");
    assert_eq!(one.run(&app_gets("my-db")), "shop-my-db-1");
    one.wait(&https(), "web-");
    two.wait(&inside("192.0.2.2", "wget -qO- http://1.web"), "web-1");
    assert_eq!(one.run(containers), before);
    two.wait(&inside("192.0.2.1:81", "echo $REMOTE_ADDR"), "192.0.2.2");
    // Containers crash on one machine, and the firewall is reloaded on the other one.
    two.run("for file in w2/tasks/*/bundle/pid; do kill -KILL $(cat $file); done");
    one.run("nft flush ruleset");
    one.wait(&app_gets("2.web.seaworthy.internal"), "web-2");
    one.run("nft list table ip seaworthy");
}

#[test]
fn workers_share_a_machine_whose_loopback_is_closed_to_containers() {
    if !machine::is_possible() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let machine = Machine::boot(dir.path());
    let image = web_image(&machine);
    machine.start("dev", "$S dev --managers 1 --workers 2 --data-dir dev");
    machine.wait("$S node ls", "w2");
    assert_eq!(machine.run(LEFTOVERS), "", "before the first container");
    // What a killed worker has left is removed, too.
    machine.run("ip link add name swb0a630000 type bridge; nft add table ip seaworthy_swb0a630000");
    machine.run(&create(
        json!({ "name": "db", "image": image, "placement": on("w2") }),
    ));
    machine.run(&create(
        json!({ "name": "app", "image": image, "placement": on("w1"), "ports": [{ "host": 80 }] }),
    ));
    machine.wait(&inside("127.0.0.2", "wget -qO- http://db"), "db-1");
    for port in [8001, 8201] {
        machine.run(&format!("curl -sS 127.0.0.1:{port}"));
        for host in [
            "127.0.0.1",
            "$(awk \"/nameserver/ { print \\$2 }\" /etc/resolv.conf)",
        ] {
            let output = machine.run(&inside(
                "127.0.0.1",
                &format!("wget -qO- http://{host}:{port}"),
            ));
            assert!(output.contains("Connection refused"), "{output}");
        }
    }
    machine.run("$S service rm db");
    machine.wait("ip -br link | grep -c swv", "1");

    // A worker without nft.
    machine.run("$S cluster token > token");
    let worker = |flags: &str| {
        format!("unshare -m sh -c 'mount --bind /dev/null $(command -v nft)
            exec $S worker start --join 127.0.0.1:8001 --token-file token --name w3 --data-dir w3 --listen 127.0.0.3:8203 {flags}'")
    };
    machine.refuses(
        &worker("--container-network 10.9.0.0/16"),
        "install nftables",
    );
    machine.start("w3", &worker(""));
    machine.run(&create(
        json!({ "name": "plain", "image": image, "placement": on("w3"), "replicas": 2,
        "command": ["sh", "-c", "hostname > index.html; exec httpd -f -p 127.0.0.3:90"], "ports": [{ "host": 90 }] }),
    ));
    machine.wait(
        "curl -sS 127.0.0.3:8203/health",
        "refuses containers: to give each container its own network, install nftables",
    );
    machine.wait("$S service explain plain", "has no container runtime");
    machine.stop("w3", "TERM");
    machine.start("w3", &worker("--container-network host"));
    machine.wait(
        "curl -sS 127.0.0.1:8001/v1/services/plain/tasks",
        "port 90 is not free",
    );
    machine.wait(&inside("127.0.0.1", "wget -qO- http://plain:90"), "plain-");
    machine.stop("w3", "QUIT");
    machine.stop("dev", "TERM");
    assert_eq!(machine.run(LEFTOVERS), "");
}
