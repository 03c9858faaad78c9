//! Tests of the whole path of a value: stored by one manager, decrypted by another, and readable
//! only on its worker.
#![expect(
    clippy::disallowed_methods,
    reason = "each test builds the runtime it runs on"
)]

use crate::files::secret_files::open;
use base::error::Code;
use base::records::EntryContext;
use base::types::{Epoch, NodeId, TaskId, WorkerId};
use fleet::{Command, WorkerDetails};
use manager_api::security::vault::Vault;
use rt::real;
use scheduler::model::Task;
use secrets::seal::{KEY_BYTES, KeyPair};
use service::Spec;
use service::spec::SecretMount;
use state::ClusterState;
use std::path::Path;
use worker_protocol::assignment::{Assignment, Assignments};
use zeroize::Zeroizing;

const VALUE: &[u8] = b"correct horse battery staple";
const WORKER: WorkerId = WorkerId(40);

/// The replicated state, and the data directories of the managers.
struct World {
    cluster: ClusterState,
    index: u64,
    home: tempfile::TempDir,
}

impl World {
    fn new() -> World {
        World {
            cluster: ClusterState::default(),
            index: 10,
            home: tempfile::tempdir().unwrap(),
        }
    }

    fn run(
        &mut self,
        command: impl Into<state::ClusterCommand>,
    ) -> Result<base::records::CommandResult, String> {
        self.index += 1;
        let at = EntryContext {
            index: self.index,
            time_ms: 1_000,
            ..EntryContext::default()
        };
        let done = self.cluster.apply(&command.into(), at);
        done.map_err(|refused| refused.message)
    }

    /// The vault of a manager. A later call uses the same directory.
    fn vault(&self, id: u64) -> Vault {
        let dir = self.home.path().join(id.to_string());
        std::fs::create_dir_all(&dir).unwrap();
        // Another process has other random numbers.
        Vault::new(&real::env("test").unwrap(), dir)
    }

    /// Manager `id` creates the data key.
    async fn make(&mut self, id: u64) -> Vault {
        let (vault, node) = (self.vault(id), NodeId(id));
        let public_key = vault.pair().await.unwrap().public();
        let share = vault
            .share(&vault.generate_key(), node, public_key)
            .unwrap();
        self.run(access::Command::KeyringCreate {
            node,
            public_key,
            share,
        })
        .unwrap();
        vault
    }

    /// Manager `from` gives a share to manager `to`.
    async fn share(&mut self, from: (&Vault, u64), to: (&Vault, u64)) {
        let node = NodeId(to.1);
        let public_key = to.0.pair().await.unwrap().public();
        self.run(access::Command::KeyringJoin { node, public_key })
            .unwrap();
        let pair = from.0.pair().await.unwrap();
        let key = from
            .0
            .data_key(&pair, &self.cluster, NodeId(from.1))
            .unwrap();
        let share = from.0.share(&key, node, public_key).unwrap();
        let key = self.cluster.access.keyring.id;
        self.run(access::Command::KeyringShare {
            key,
            node,
            public_key,
            share,
        })
        .unwrap();
    }

    async fn put(&mut self, by: (&Vault, u64), name: &str, version: u64) -> Result<(), String> {
        let pair = by.0.pair().await.unwrap();
        let key = by.0.data_key(&pair, &self.cluster, NodeId(by.1)).unwrap();
        let value = Zeroizing::new(VALUE.to_vec());
        let key_id = self.cluster.access.keyring.id;
        let data = by.0.seal(key_id, &key, name, version, &value);
        let name = name.to_owned();
        let put = Command::SecretPut {
            name,
            version,
            data,
            stack: None,
        };
        self.run(put).map(drop)
    }

    /// A worker with a task that uses version 1 of `db`.
    fn worker(&mut self, pair: &KeyPair) -> Assignments {
        let note = WorkerDetails {
            public_key: Some(pair.public()),
            ..WorkerDetails::default()
        };
        self.cluster.fleet.worker_details.insert(WORKER, note);
        let mut spec = Spec::new("web", &["run"]);
        spec.secrets.push(SecretMount::new("db"));
        let task = Task {
            id: TaskId(1),
            secrets: [("db".to_owned(), 1)].into(),
            ..Task::default()
        };
        self.cluster.fleet.view.tasks.insert(task.id, task);
        let given = Assignment {
            task: TaskId(1),
            service: Default::default(),
            slot: 1,
            version: 1,
            desired: service::Desired::Run,
            spec: spec.into(),
            secrets: Default::default(),
            volumes: Default::default(),
            lost_volumes: Default::default(),
            replicated: Default::default(),
            ports: Vec::new(),
            container: None,
        };
        Assignments {
            epoch: Epoch(1),
            assignments_version: 1,
            tasks: vec![given],
        }
    }
}

async fn delivered(
    world: &World,
    by: (&Vault, u64),
    mut given: Assignments,
) -> Result<Assignment, Code> {
    let done =
        by.0.add_secrets(&world.cluster, NodeId(by.1), WORKER, &mut given)
            .await;
    done.map_err(|error| error.code)?;
    Ok(given.tasks.remove(0))
}

fn holds_clear_text(dir: &Path) -> bool {
    let files = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    files.into_iter().any(|file| {
        if file.path().is_dir() {
            holds_clear_text(&file.path())
        } else {
            contains(&std::fs::read(file.path()).unwrap())
        }
    })
}

fn contains(bytes: &[u8]) -> bool {
    bytes.windows(VALUE.len()).any(|part| part == VALUE)
}

/// Regression test: in an earlier product every manager had its own key (defect 7).
#[tokio::test]
async fn every_manager_decrypts_secrets_even_after_losing_its_disk() {
    let mut world = World::new();
    let pair = KeyPair::from_private(&[9; KEY_BYTES]);
    let first = world.make(1).await;
    world.put((&first, 1), "db", 1).await.unwrap();
    let given = world.worker(&pair);
    let second = world.vault(2);
    let early = delivered(&world, (&second, 2), given.clone()).await;
    assert_eq!(early.unwrap_err(), Code::TooStale, "it has no share yet");
    world.share((&first, 1), (&second, 2)).await;
    for by in [(&first, 1), (&second, 2)] {
        let task = delivered(&world, by, given.clone()).await.unwrap();
        let files = open(&pair, WORKER, &task);
        assert_eq!(&*files.unwrap_or_default()[0].value, VALUE);
        let other = KeyPair::from_private(&[8; KEY_BYTES]);
        assert!(open(&other, WORKER, &task).is_err());
        assert!(open(&pair, WorkerId(41), &task).is_err());
        assert!(!contains(&serde_json::to_vec(&task).unwrap()));
    }
    std::fs::remove_dir_all(world.home.path().join("1")).unwrap();
    let first = world.vault(1);
    world.share((&second, 2), (&first, 1)).await;
    let task = delivered(&world, (&first, 1), given).await.unwrap();
    assert!(open(&pair, WORKER, &task).is_ok());
    assert!(!holds_clear_text(world.home.path()));
    let records: Vec<_> = world.cluster.take_changes();
    assert!(!records.is_empty());
    let texts = records.into_iter().filter_map(|record| record.value);
    assert!(!texts.into_iter().any(|value| contains(&value)));
}

#[tokio::test]
async fn lost_data_key_is_reported_and_replaced() {
    let mut world = World::new();
    let pair = KeyPair::from_private(&[9; KEY_BYTES]);
    let first = world.make(1).await;
    world.put((&first, 1), "db", 1).await.unwrap();
    let refused = world.run(access::Command::KeyringCreate {
        node: NodeId(2),
        public_key: pair.public(),
        share: first
            .share(&first.generate_key(), NodeId(2), pair.public())
            .unwrap(),
    });
    assert!(refused.unwrap_err().contains("already"));
    std::fs::remove_dir_all(world.home.path().join("1")).unwrap();
    let first = world.vault(1);
    let public_key = first.pair().await.unwrap().public();
    let join = access::Command::KeyringJoin {
        node: NodeId(1),
        public_key,
    };
    world.run(join).unwrap();
    let given = world.worker(&pair);
    let message_of = |task: &Assignment| {
        let refused = open(&pair, WORKER, task);
        refused.map(|_| ()).unwrap_err().message
    };
    let task = delivered(&world, (&first, 1), given.clone()).await.unwrap();
    assert!(
        message_of(&task).contains("secret update db"),
        "{}",
        message_of(&task)
    );
    let first = world.make(1).await;
    let task = delivered(&world, (&first, 1), given.clone()).await.unwrap();
    assert!(
        message_of(&task).contains("secret update db"),
        "{}",
        message_of(&task)
    );
    world.put((&first, 1), "db", 2).await.unwrap();
    let living = world.cluster.fleet.view.tasks.get_mut(&TaskId(1)).unwrap();
    living.secrets.insert("db".to_owned(), 2);
    let task = delivered(&world, (&first, 1), given).await.unwrap();
    assert!(open(&pair, WORKER, &task).is_ok());
}

#[tokio::test]
async fn versions_used_by_tasks_are_kept() {
    let mut world = World::new();
    let first = world.make(1).await;
    let by = (&first, 1);
    let missing = world.put(by, "db", 2).await.unwrap_err();
    assert!(missing.contains("secret create"), "{missing}");
    world.put(by, "db", 1).await.unwrap();
    let twice = world.put(by, "db", 1).await.unwrap_err();
    assert!(twice.contains("secret update"), "{twice}");
    assert!(world.put(by, "../db", 1).await.is_err());
    let pair = KeyPair::from_private(&[9; KEY_BYTES]);
    world.worker(&pair);
    for version in 2..5 {
        world.put(by, "db", version).await.unwrap();
    }
    let kept: Vec<u64> = world.cluster.fleet.secrets["db"]
        .versions
        .keys()
        .copied()
        .collect();
    assert_eq!(kept, [1, 4], "the version of the task and the newest one");
    let loaded = world.cluster.fleet.view.secrets["db"];
    assert_eq!(loaded, 4);
}
