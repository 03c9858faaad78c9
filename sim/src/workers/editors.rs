//! Clients that edit services, and one that mirrors them (`workloads::service_edits`), each on its
//! own host.

use crate::cluster::Cluster;
use crate::cluster::operator::NoJournal;
use client::{Client, Options};
use madsim::runtime::Handle;
use madsim::task::JoinHandle;
use rt::{Env, TaskGroup};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use workloads::service_edits::{Edit, Editor, check_edits, mirror};

/// The running clients.
pub(crate) struct Editors {
    editors: Vec<JoinHandle<Vec<Edit>>>,
    mirror: JoinHandle<()>,
}

/// Starts `count` editors and a mirror. They end some time after `done`.
pub(crate) fn start(
    cluster: &Cluster,
    endpoints: &[String],
    count: u32,
    done: &Arc<AtomicBool>,
) -> Option<Editors> {
    if count == 0 {
        return None;
    }
    let editors = (1..=u64::from(count)).map(|number| {
        let (cluster, done) = (cluster.clone(), Arc::clone(done));
        let host = format!("editor{number}");
        let (env, client, node) = client_on(&cluster, &host, endpoints);
        node.spawn(async move {
            let mut rng = cluster.world.stream(&host);
            let editor = Editor {
                client,
                clock: env.clock,
                number,
            };
            let edits = editor.run(&mut rng, || done.load(Ordering::Relaxed)).await;
            if edits.refused > 0 {
                let probe = "an edit was refused because the service had changed";
                cluster.recorder.sometimes(probe);
            }
            edits.acknowledged
        })
    });
    let editors = editors.collect();
    let (cluster, done) = (cluster.clone(), Arc::clone(done));
    let (env, client, node) = client_on(&cluster, "mirror", endpoints);
    let mirror = node.spawn(async move {
        match mirror(&client, &env.clock, || done.load(Ordering::Relaxed)).await {
            Ok(seen) if seen.resumed > 0 => cluster
                .recorder
                .sometimes("a watch of services continued after a lost connection"),
            Ok(_) => {}
            Err(wrong) => cluster.recorder.fail(format!("services_mirrored: {wrong}")),
        }
    });
    Some(Editors { editors, mirror })
}

/// A client on a new host.
fn client_on(
    cluster: &Cluster,
    host: &str,
    endpoints: &[String],
) -> (Env, Client, madsim::runtime::NodeHandle) {
    cluster.world.network.add_host(host);
    let node = Handle::current().create_node().name(host).build();
    let env = cluster.world.env(host, NoJournal);
    let options = Options {
        stream: host.to_owned(),
        ..cluster.access.client_options()
    };
    let tasks = TaskGroup::default();
    let client = Client::with_options(&env, &tasks, endpoints.to_vec(), options);
    (env, client, node)
}

impl Editors {
    /// Waits for the clients and checks what they saw.
    pub(crate) async fn finish(self, cluster: &Cluster) {
        let mut edits = Vec::new();
        for editor in self.editors {
            edits.extend(editor.await.unwrap_or_default());
        }
        self.mirror.await.ok();
        for finding in check_edits(&edits) {
            cluster.recorder.fail(finding.to_string());
        }
        if edits.is_empty() {
            cluster.recorder.fail("no client could edit a service");
        }
    }
}
