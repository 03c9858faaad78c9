//! Networks, names and routes with real containers, on machines that are network namespaces.

mod machine;
mod stacks;

use machine::{Machine, web_image};
use serde_json::{Value, json};
use std::net::UdpSocket;
use std::time::Duration;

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

/// A service on UDP: this test binary. It responds to each datagram with its slot.
#[test]
fn udp_server() {
    let (Ok(port), Ok(slot)) = (std::env::var("PORT"), std::env::var("SEAWORTHY_SLOT")) else {
        return; // An ordinary run of the tests.
    };
    let socket = UdpSocket::bind(format!("0.0.0.0:{port}")).unwrap();
    while let Ok((_, from)) = socket.recv_from(&mut [0]) {
        socket.send_to(slot.as_bytes(), from).unwrap();
    }
}

/// A client that sends from one socket to each address in `UDP_TO`, and prints the responses. These
/// must come from that address.
#[test]
fn udp_client() {
    let Ok(addresses) = std::env::var("UDP_TO") else {
        return; // An ordinary run of the tests.
    };
    let (socket, mut response) = (UdpSocket::bind("0.0.0.0:0").unwrap(), [0; 64]);
    socket
        .set_read_timeout(Some(Duration::from_secs(2)))
        .unwrap();
    let mut all = String::new();
    for address in addresses.split(',') {
        socket.connect(address).unwrap();
        socket.send(b"?").unwrap();
        let length = socket.recv(&mut response).unwrap();
        all += &String::from_utf8_lossy(&response[..length]);
    }
    println!("responses: {all}");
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
    one.wait("$S api-key admin --data-dir n1 | grep export >> env", "");
    one.wait("$S cluster token > token", "");
    one.start("w1", &worker(1));
    two.start("w2", &worker(2));
    let tests = std::env::current_exe().unwrap();
    one.start(
        "dns",
        &format!(
            "NAME_SERVER=127.0.0.53:53 {} --exact networks::name_server",
            tests.display()
        ),
    );

    create_services(one);
    names_lead_to_tasks(one);
    calls_have_their_callers(one);
    only_the_intended_ways_are_open(one, two);
    routes_use_the_newest_certificate(one, two);
    udp_reaches_published_ports_and_names(one, two);
    commands_resolve_names(one);
    restarts_without_managers_change_nothing(one, two);
    workers_ask_each_other_with_their_certificates(one, two);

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
            "ports": [{ "host": 80 }, { "host": 82, "target": 80, "mode": "loopback" }],
            "container": { "networks": ["default", "edge"] }, "restart": { "delay_ms": 10 },
            "routes": [{ "host": "web.test", "target": 80, "certificate": "pem" }] }),
        json!({ "name": "shop-app", "stack": "shop", "image": image, "placement": on("w1"),
            "container": { "networks": ["shop_default", "edge"] },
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
        one.run(&app_gets("my-db.seaworthy.internal"))
            .contains("bad address"),
        "not in its networks"
    );
    // Nothing declares this port. Outside of the stack, the name is that of the command task.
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
        let script =
            format!("{command} | sed -n '/^CALLER/,/^$/p' | awk 'NR > 1 && NF {{ print $1, $2 }}'");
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
    one.run("$S api-key create shop --grant read:service/shop- | grep -o 'swk-.*' > shop.key");
    let limited = "SEAWORTHY_API_KEY=$(cat shop.key) $S service traffic";
    assert_eq!(
        pairs(&format!("{limited} shop-app")),
        "(outside) shop-app, shop-app shop-app, shop-app shop-my-db"
    );
    one.refuses(limited, "the permission `read`");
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
    one.start("sshd", "busybox httpd -f -p 22");
    one.wait(&format!("{CURL} 127.0.0.1:22/node.toml"), "n1");
    one.run(
        "$S service create ssh --image oci:$PWD/image --publish 22/host --constraint node.name==w1",
    );
    two.wait("$S service ps ssh", "cannot use host port 22");
    one.run("$S service rm ssh");
    one.wait(&format!("{CURL} 127.0.0.1:82"), "web-");
    two.refuses(&format!("{CURL} 192.0.2.1:82"), "(7)");
    tunnels_are_for_workers_only(two);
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

/// Asks for port 80 of `shop-app` as the second worker does, with and without its certificate.
fn tunnels_are_for_workers_only(two: &Machine) {
    let app = crate::common::until(machine::WAIT_TIMEOUT, "w2 has saved shop-app", || {
        let known: Value = serde_json::from_str(&two.try_run("cat w2/endpoints.json").1).ok()?;
        let mut services = known["services"].as_object()?.values();
        let app = services.find(|service| service["name"] == "shop-app")?;
        app["tasks"].get(0).cloned()
    });
    let (task, port) = (app["task"].as_u64().unwrap(), &app["tunnel"]);
    let request = format!(r"printf '\6\0\0\0\0\0\0\0\{task:o}\0\120GET / HTTP/1.0\r\n\r\n'");
    let tls = format!("{request} | openssl s_client -quiet -connect 192.0.2.1:{port}");
    two.wait(
        &format!("{tls} -cert w2/credentials.pem || true"),
        "shop-app-1",
    );
    for stranger in [tls, format!("{request} | busybox nc 192.0.2.1 {port}")] {
        assert!(!two.try_run(&stranger).1.contains("HTTP/"), "{stranger}");
    }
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

fn udp_reaches_published_ports_and_names(one: &Machine, two: &Machine) {
    let tests = std::env::current_exe().unwrap();
    one.run(&create(
        json!({ "name": "shop-slots", "stack": "shop", "replicas": 2, "placement": on("w2"),
        "command": [tests, "--exact", "networks::udp_server"], "restart": { "condition": "never" },
        "ports": [{ "host": 80, "target": 7, "protocol": "udp" }] }),
    ));
    let client = format!(
        "{} --exact networks::udp_client --nocapture",
        tests.display()
    );
    // Port 80 of TCP belongs to another service.
    two.wait(&format!("UDP_TO=192.0.2.1:80 {client}"), "responses: ");
    // From the network of a container, to two names and to an address of its worker.
    let address = |name: &str| {
        let script = format!("nslookup -type=a {name} | awk \"/^Address: / {{ print \\$2 }}\"");
        one.wait(&inside("192.0.2.1:81", &script), "10.9.");
        one.run(&inside("192.0.2.1:81", &script))
    };
    let (first, second) = (address("1.slots"), address("2.slots"));
    let to = format!("{first}:7,{second}:7,{first}:7,192.0.2.1:80");
    let enter = "nsenter -n -t $(cat w1/tasks/*/bundle/pid)";
    one.wait(&format!("UDP_TO={to} {enter} {client}"), "responses: 121");
    // To a container on the other machine, on a port that nothing declares.
    let server = format!(
        "PORT=53 SEAWORTHY_SLOT=db nsenter -n -t $pid {} --exact networks::udp_server",
        tests.display()
    );
    two.run(&format!(
        "pid=$(cat $(dirname $(grep -l shop-my-db w2/tasks/*/bundle/hosts))/pid)
        {server} >> udp.log 2>&1 & echo $! > udp.pid"
    ));
    let to = address("my-db");
    one.wait(&format!("UDP_TO={to}:53 {enter} {client}"), "responses: db");
    two.stop("udp", "KILL");
}

/// What the task of `commands_resolve_names` has got last.
const RESOLVED: &str = "cat w1/tasks/*/resolved";

fn commands_resolve_names(one: &Machine) {
    let get = format!(
        "for name in my-db 2.web.seaworthy.internal outside.test web; do {CURL} $name || echo none; done"
    );
    one.run(&create(json!({ "name": "shop-cron", "stack": "shop", "placement": on("w1"), "cluster_dns": true,
        "command": ["sh", "-c", format!("while sleep 0.3; do echo $({get}) > new; mv new resolved; done")],
        "health": { "check": { "exec": { "command": ["getent", "hosts", "1.slots"] } }, "interval_ms": 500, "timeout_ms": 30_000 } })));
    one.wait(RESOLVED, "shop-my-db-1 web-2 web-");
    one.wait(RESOLVED, " none");
    one.wait("$S service exec shop-cron -- getent hosts app", "10.9.");
    assert_eq!(one.run("cat /etc/resolv.conf"), "nameserver 127.0.0.53");
}

fn workers_ask_each_other_with_their_certificates(one: &Machine, two: &Machine) {
    let task = two.run(
        "file=$(grep -lz ^SEAWORTHY_SERVICE=shop-slots /proc/[0-9]*/environ | head -n 1)
        tr '\\0' '\\n' < $file | sed -n s/^SEAWORTHY_TASK=//p; kill -KILL $(echo $file | cut -d/ -f3)",
    );
    one.wait(
        &format!("grep -E 'report them down.*[[ ]{task}[],]' w1.log"),
        "",
    );
    let as_worker = format!("{CURL} -k --cert w1/credentials.pem https://192.0.2.2:8200/v1");
    one.wait(&format!("{as_worker}/serving"), "ask_again_ms");
    one.refuses(&format!("{CURL} 192.0.2.2:8200/v1/serving"), "only nodes");
    for path in [
        "tasks",
        &format!("tasks/{task}/logs"),
        &format!("tasks/{task}/exec -d a"),
    ] {
        one.refuses(&format!("{as_worker}/{path}"), "only managers");
    }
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
    let unknown = inside("192.0.2.2", "wget -qO- http://1.shop-app");
    assert_eq!(two.run(&unknown), "shop-app-1");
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
    one.run("rm w1/tasks/*/resolved");
    one.wait(RESOLVED, "shop-my-db-1 web-2");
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

    // A worker without a container runtime has a bridge while its tasks need the name server.
    machine.run("$S cluster token > token");
    machine.start("w4", "PATH=/none $S worker start --join 127.0.0.1:8001 --token-file token --name w4 --data-dir w4 --listen 127.0.0.4:8204");
    machine.run("$S service create cron --cluster-dns --constraint node.name==w4 -- sh -c 'while sleep 0.3; do curl -sS app; done'");
    machine.wait("cat w4/tasks/*/stdout.log", "app-1");
    machine.stop("w4", "QUIT");

    // A worker without nft.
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
    machine.wait("$S service explain plain", "port 90 is in use by task");
    machine.wait(&inside("127.0.0.1", "wget -qO- http://plain:90"), "plain-");
    machine.run("$S service create lost --cluster-dns --constraint node.name==w3 -- true");
    machine.wait(
        "curl -sS 127.0.0.1:8001/v1/services/lost/tasks",
        "`cluster_dns` needs a worker",
    );
    machine.stop("w3", "QUIT");
    machine.stop("dev", "TERM");
    assert_eq!(machine.run(LEFTOVERS), "");
}
