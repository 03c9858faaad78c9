//! The networks of Compose files.

use super::CURL;
use super::machine::{self, Machine, web_image};

/// `app` and `api` are healthy only when they have reached each other, on different workers.
const SHOP: &str = "
x-first: &first {image: $IMAGE, deploy: {placement: {constraints: [node.name == w1]}}}
services:
  app:
    <<: *first
    networks: [default, back, edge]
    ports: ['127.0.0.1:8080:80']
    x-routes: [shop.test=80]
    healthcheck: {test: 'wget -qO- http://api:81', interval: 2s}
  api:
    image: $IMAGE
    deploy: {replicas: 2, placement: {constraints: [node.name == w2]}}
    healthcheck: {test: 'wget -qO- http://app:81', interval: 2s}
  db: {<<: *first, networks: [back]}
networks: {back: {internal: true}, edge: {external: true}}";

const BLOG: &str = "
services: {web: {image: $IMAGE, deploy: {placement: {constraints: [node.name == w1]}}}}
networks: {default: {name: edge, external: true}}";

/// The script that runs `script` in a container of `service`.
fn exec(service: &str, script: &str) -> String {
    format!("$S service exec {service} -- sh -c '{script}'")
}

fn get(service: &str, host: &str) -> String {
    exec(service, &format!("wget -qO- http://{host}"))
}

#[test]
fn networks_join_and_separate_the_services_of_stacks() {
    if !machine::is_possible() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let (machine, outside) = (&Machine::boot(dir.path()), &Machine::boot(dir.path()));
    machine.connect(outside);
    let image = web_image(machine);
    machine.start("dev", "$S dev --managers 1 --workers 2 --data-dir dev");
    machine.wait("$S node ls", "w2");
    for (name, text) in [("shop", SHOP), ("blog", BLOG)] {
        std::fs::write(dir.path().join(format!("{name}.yaml")), text).unwrap();
        machine.run(&format!(
            "IMAGE={image} $S apply -f {name}.yaml --name {name}"
        ));
    }
    machine.wait(&format!("{CURL} 127.0.0.1:8080"), "shop-app-1");
    machine.wait(&format!("{CURL} -H Host:shop.test 127.0.0.2"), "shop-app-1");
    let tasks = "nslookup -type=a tasks.api 127.0.0.11";
    machine.wait(&format!("{} | grep -c ^Name", exec("shop-app", tasks)), "2");
    only_a_shared_network_leads_to_a_service(machine);
    an_internal_network_has_no_way_out(machine, outside);
    // Workers get their first certificates while they run.
    machine.run("$S cluster auth warn");
    for worker in ["w1", "w2"] {
        machine.wait(&format!("ls dev/{worker}/credentials.pem"), "");
        machine.wait(&get("shop-app", "api"), "shop-api-");
    }
    machine.stop("dev", "TERM");
}

fn only_a_shared_network_leads_to_a_service(machine: &Machine) {
    machine.wait(&get("shop-app", "db"), "shop-db-1");
    machine.wait(&get("blog-web", "app"), "shop-app-1");
    machine.refuses(
        &get("blog-web", "shop-db.seaworthy.internal"),
        "bad address",
    );
    let lookup = exec("shop-app", "nslookup -type=a db") + " | sed -n 's/^Address: //p'";
    machine.wait(&lookup, "10.");
    machine.refuses(&get("blog-web", &machine.run(&lookup)), "wget: ");

    // The address of the container itself: over the bridge, and through the gateway.
    let db = machine.run(&exec("shop-db", "hostname -i"));
    machine.wait(&get("shop-app", &db), "shop-db-1");
    let bundle = "$(dirname $(grep -l blog-web $(find dev -path '*/bundle/hosts')))";
    let enter = format!("nsenter -n -t $(cat {bundle}/pid)");
    let call = format!("{enter} {CURL} -m 1 {db}");
    machine.refuses(&call, "curl: ");
    let gateway = format!("$({enter} ip route show default | cut -d ' ' -f 3)");
    machine.run(&format!("{enter} ip route add {db} via {gateway}"));
    machine.refuses(&call, "curl: ");
}

fn an_internal_network_has_no_way_out(machine: &Machine, outside: &Machine) {
    machine.wait(&get("shop-db", "app"), "shop-app-1");
    for (server, address) in [(machine, "192.0.2.1:90"), (outside, "192.0.2.2:90")] {
        server.run("echo open > index.html");
        server.start("httpd", "busybox httpd -f -p 90");
        machine.wait(&get("shop-app", address), "open");
        machine.refuses(&get("shop-db", address), "Connection refused");
    }
}
