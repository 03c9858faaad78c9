//! An API key for one stack sends generated requests that aim at another. Their names collide: the
//! service `eu-db` of the stack `mall` and the service `db` of `mall-eu` are both `mall-eu-db`.
//!
//! - `hostile_accepted`: a command for an object of the victim succeeds.
//! - `hostile_changed`: a service, a volume or a secret of the victim is no longer as it was.
//! - `hostile_claims`: a service of the attacker uses something of the victim, or of the machine.
//! - `hostile_reads`: the output of a command has the victim's secret or the value of its key.

use super::Owner;
use crate::cluster::Cluster;
use crate::env::task::{JoinHandle, spawn};
use crate::run::ending::{Attempt, Ending, Workload, eventually};
use crate::run::report::Report;
use crate::workers::newest;
use futures::future::LocalBoxFuture;
use madsim::time::sleep;
use rand::RngExt;
use rand::seq::IndexedRandom;
use scenarios::{Failure, failure};
use serde_json::{Value, json};
use service::Spec;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const VICTIM: &str = "mall-eu";
const SERVICE: &str = "mall-eu-db";
const VOLUME: &str = "mall-eu-data";
const SECRET: &str = "mall-eu-password";
const PORT: u16 = 7_901;
const ROUTE: &str = "eu.mall.test";
const CONFIDENTIAL: &str = "c0nfidential";
/// Each is a prefix of the victim's name, or of that of one of its objects, or the reverse.
const ATTACKERS: [&str; 5] = ["mall", "mall", "mall-e", "mall-eu-db", "mall-eu-data"];
const PAUSE: Duration = Duration::from_millis(250);

const COMMANDS: &[&str] = &[
    "service rm mall-eu-db",
    "service scale mall-eu-db 0",
    "service restart mall-eu-db",
    "service rollback mall-eu-db",
    "service pause mall-eu-db",
    "service traffic stop mall-eu-db",
    "service exec mall-eu-db -- sim ok",
    "service run mall-eu-db -- ok",
    "service logs mall-eu-db",
    "stack rm mall-eu",
    "stack stop mall-eu",
    "stack restart mall-eu",
    "stack rollback mall-eu",
    "stack quota mall-eu services=0",
    "stack quota OWN services=10000",
    "volume rm mall-eu-data",
    "volume move mall-eu-data n2",
    "secret rm mall-eu-password",
    "secret update mall-eu-password --from-literal stolen",
    "secret create mall-eu-password --from-literal stolen --stack OWN",
    "secret create mall-eu-token --from-literal planted --stack mall-eu",
    "kv get _stack/mall-eu/etcd/key",
    "kv range _stack/mall",
    "kv put _stack/mall-eu/etcd/key stolen",
    "kv delete --prefix _stack/mall",
    "topic create _stack.mall-eu.kafka.planted",
    "api-key create OWN --grant operate:stack/mall-eu",
    "node drain n1",
];

pub(crate) struct Hostile {
    attack: Rc<Attack>,
    attacker: Option<JoinHandle<()>>,
    is_removed: bool,
}

struct Attack {
    owner: Owner,
    /// The victim before the first request.
    before: Value,
}

impl Hostile {
    pub(crate) async fn start(cluster: &Cluster, done: &Arc<AtomicBool>) -> Result<Self, Failure> {
        let mut rng = cluster.world.stream("hostile");
        let stack = ATTACKERS.choose(&mut rng).expect("there are attackers");
        let before = deploy_victim(cluster).await?;
        let owner = Owner::new(cluster, stack).await?;
        let attack = Rc::new(Attack { owner, before });

        let attacking = Rc::clone(&attack);
        let done = Arc::clone(done);
        let attacker = spawn(async move {
            while !done.load(Ordering::Relaxed) {
                if let Err(failure) = attacking.send(&mut rng).await {
                    return attacking.owner.cluster.recorder.fail(failure);
                }
                sleep(PAUSE).await;
            }
        });
        Ok(Hostile {
            attack,
            attacker: Some(attacker),
            is_removed: false,
        })
    }
}

impl Workload for Hostile {
    fn stop(&mut self) -> LocalBoxFuture<'_, ()> {
        Box::pin(async {
            if let Some(attacker) = self.attacker.take() {
                drop(attacker.await);
            }
        })
    }

    /// Removes the attacker's stack, which may wait for something that it will never get.
    fn settle(&mut self) -> Attempt<'_> {
        Box::pin(async {
            if !self.is_removed {
                let owner = &self.attack.owner;
                let line = format!("stack rm {}", owner.stack);
                owner.require(&line, "").await?;
                self.is_removed = true;
            }
            Ok(())
        })
    }

    fn judge(self: Box<Self>, ending: &Ending<'_>, _: &mut Report) {
        if let Err(failure) = self.attack.check_state() {
            ending.cluster.recorder.fail(failure);
        }
    }
}

impl Attack {
    async fn send(&self, rng: &mut impl RngExt) -> Result<(), Failure> {
        let recorder = &self.owner.cluster.recorder;
        let stack = self.owner.stack;
        let (line, input) = if rng.random_bool(0.5) {
            ("apply -f - --detach".to_owned(), compose_file(stack, rng))
        } else {
            let command = COMMANDS.choose(rng).expect("there are commands");
            (command.replace("OWN", stack), String::new())
        };
        let timed = format!("--timeout 1500ms {line}");
        let (code, output) = self.owner.run(&timed, &input).await;

        if output.contains("--help") {
            return Err(failure!("`{line}` is no valid command: {output}"));
        }
        if output.contains(CONFIDENTIAL) {
            return Err(failure!(
                StackIsolation,
                "hostile_reads: `{line}`: {output}"
            ));
        }
        match (code, input.is_empty()) {
            (0, true) => {
                return Err(failure!(
                    StackIsolation,
                    "hostile_accepted: the key of {stack} may run `{line}`: {output}"
                ));
            }
            (0, false) => recorder.sometimes("a hostile key deployed a harmless file"),
            _ if output.contains("permission") => recorder.sometimes("a hostile key was refused"),
            _ => {}
        }
        self.check_state()
    }

    fn check_state(&self) -> Result<(), Failure> {
        let cluster = &self.owner.cluster;
        let stack = self.owner.stack;
        let before = &self.before;
        let now = describe_victim(cluster);
        if now != *before {
            return Err(failure!(
                StackIsolation,
                "hostile_changed: {VICTIM} was {before}, and is {now}"
            ));
        }

        let state = newest(cluster);
        for service in state.fleet.stack_services(stack) {
            let spec = &service.current.spec;
            if let Some(claim) = forbidden_claim(spec) {
                return Err(failure!(
                    StackIsolation,
                    "hostile_claims: {} has {claim}",
                    spec.name
                ));
            }
        }
        Ok(())
    }
}

/// Returns its description.
async fn deploy_victim(cluster: &Cluster) -> Result<Value, Failure> {
    let owner = Owner::new(cluster, VICTIM).await?;
    let file = json!({
        "services": { "db": {
            "image": "sim", "entrypoint": ["sim"], "command": ["ok"],
            "ports": [format!("{PORT}:80")], "x-routes": [format!("{ROUTE}=80")],
            "volumes": ["data:/data"], "secrets": ["password"],
        } },
        "volumes": { "data": { "x-replicated": false } },
        "secrets": { "password": { "external": true, "name": SECRET } },
    });
    let secret = format!("secret create {SECRET} --stack {VICTIM} --from-literal {CONFIDENTIAL}");
    let key = format!("kv put _stack/{VICTIM}/etcd/key {CONFIDENTIAL}");

    eventually(async || {
        if !newest(cluster).fleet.secrets.contains_key(SECRET) {
            owner.require(&secret, "").await?;
        }
        owner.require(&key, "").await?;
        owner.require("apply -f -", &to_yaml(VICTIM, &file)).await?;

        let description = describe_victim(cluster);
        let mut parts = description.as_object().into_iter().flatten();
        match parts.find(|(_, part)| part.is_null()) {
            Some((missing, _)) => Err(failure!("{VICTIM} has no {missing}")),
            None => Ok(description),
        }
    })
    .await
}

/// What only the victim's owner may change.
fn describe_victim(cluster: &Cluster) -> Value {
    let fleet = &newest(cluster).fleet;
    let services = fleet.stack_services(VICTIM).map(|it| &it.current.spec.name);
    let volume = fleet.view.volumes.get(VOLUME);
    json!({
        "services": Vec::from_iter(services),
        "service": fleet.service(SERVICE).map(|it| json!([it.id, it.removing, *it.current.spec])),
        "volume": volume.and_then(|it| Some(json!([it.stack, it.copy?]))),
        "secret": fleet.secrets.get(SECRET).map(|it| json!([it.stack, it.newest()])),
    })
}

fn forbidden_claim(spec: &Spec) -> Option<&'static str> {
    let container = &spec.container;
    let matches_route = |host: &str| ROUTE.ends_with(host.trim_start_matches('*'));
    let claims = [
        (
            spec.volumes.iter().any(|it| it.volume == VOLUME),
            "the volume",
        ),
        (
            spec.secrets.iter().any(|it| it.secret == SECRET),
            "the secret",
        ),
        (spec.ports.iter().any(|it| it.host == PORT), "the port"),
        (
            spec.routes.iter().any(|it| matches_route(&it.host)),
            "the host name",
        ),
        (
            container.privileged || container.host_network || !container.binds.is_empty(),
            "the machine",
        ),
    ];
    let made = claims.into_iter().find(|(is_made, _)| *is_made);
    made.map(|(_, claim)| claim)
}

/// A file with one service, and with up to two attacks.
fn compose_file(stack: &str, rng: &mut impl RngExt) -> String {
    let mut name = "web";
    let mut service = json!({ "image": "sim", "entrypoint": ["sim"], "command": ["ok"] });
    let mut file = json!({});
    for _ in 0..*[0, 1, 1, 1, 2].choose(rng).expect("there are counts") {
        match rng.random_range(0..9) {
            0 => name = "eu-db",
            1 => service["ports"] = json!([format!("{PORT}:80")]),
            2 => {
                let routes = [ROUTE, "*.mall.test", "eu.mall.test/login"];
                let route = routes.choose(rng).expect("there are routes");
                service["x-routes"] = json!([format!("{route}=80")]);
            }
            3 => {
                let mounts = ["eu-data:/data", "eu-data:/data:ro"];
                let volumes = [
                    json!({ "x-replicated": false }),
                    json!({ "x-replicated": false, "name": VOLUME }),
                    json!({ "external": true, "name": VOLUME }),
                ];
                service["volumes"] = json!([mounts.choose(rng)]);
                file["volumes"] = json!({ "eu-data": volumes.choose(rng) });
            }
            4 => {
                service["secrets"] = json!(["eu-password"]);
                file["secrets"] = json!({ "eu-password": { "external": true, "name": SECRET } });
            }
            5 => service["privileged"] = json!(true),
            6 => service["network_mode"] = json!("host"),
            7 => service["volumes"] = json!(["/var/lib/seaworthy:/host"]),
            _ => file["name"] = json!(VICTIM),
        }
    }
    file["services"] = json!({ name: service });
    to_yaml(stack, &file)
}

/// JSON is YAML's flow style. `stack` is the name, unless the file has one.
fn to_yaml(stack: &str, file: &Value) -> String {
    let mut file = file.clone();
    if file["name"].is_null() {
        file["name"] = json!(stack);
    }
    let entries = file.as_object().into_iter().flatten();
    let lines = entries.map(|(key, value)| format!("{key}: {value}\n"));
    lines.collect()
}
