//! Tests of `backup archive`, against a real manager and a storage in memory.
#![expect(
    clippy::disallowed_methods,
    reason = "tests run in the real world: #[tokio::test] builds a runtime"
)]

use crate::test_terminal::CapturedOutput;
use crate::{Context, run};
use base::config::Config;
use base::knobs::Knobs;
use bytes::Bytes;
use futures::TryStreamExt;
use rt::net::BoxFuture;
use rt::storage::Storage;
use rt::storage::{Content, Error, NestedObject, Object, StorageDriver};
use rt::{TaskGroup, real};
use server::Running;
use std::collections::BTreeMap;
use std::future::ready;
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

const WAIT_TIMEOUT: Duration = Duration::from_secs(60);

#[derive(Clone, Default)]
struct Memory {
    objects: Arc<Mutex<BTreeMap<String, Bytes>>>,
    refuses_partitions: bool,
}

impl StorageDriver for Memory {
    fn put(&self, name: &str, content: Content) -> BoxFuture<'static, Result<(), Error>> {
        let (this, name) = (self.clone(), name.to_owned());
        Box::pin(async move {
            if this.refuses_partitions && name.ends_with(".partition") {
                return Err(Error::Failed("the bucket is full".to_owned()));
            }
            let parts: Vec<Bytes> = content.try_collect().await.unwrap();
            this.objects
                .lock()
                .unwrap()
                .insert(name, parts.concat().into());
            Ok(())
        })
    }

    fn read(&self, name: &str, range: Range<u64>) -> BoxFuture<'static, Result<Bytes, Error>> {
        let found = self.objects.lock().unwrap().get(name).cloned();
        let found = found.ok_or(Error::NotFound(name.to_owned()));
        let part = |object: Bytes| {
            object.slice(range.start as usize..object.len().min(range.end as usize))
        };
        Box::pin(ready(found.map(part)))
    }

    fn list(&self) -> BoxFuture<'static, Result<Vec<Object>, Error>> {
        let objects = self.objects.lock().unwrap();
        let objects = objects.iter().map(|(name, bytes)| Object {
            name: name.clone(),
            bytes: bytes.len() as u64,
        });
        Box::pin(ready(Ok(objects.collect())))
    }

    fn list_under(&self, _: &str) -> BoxFuture<'static, Result<Vec<NestedObject>, Error>> {
        Box::pin(async { Ok(Vec::new()) }) // These tests have no volumes.
    }

    fn delete(&self, name: &str) -> BoxFuture<'static, Result<(), Error>> {
        self.objects.lock().unwrap().remove(name);
        Box::pin(ready(Ok(())))
    }
}

/// Runs a command. It prints everything to `output`.
async fn command(line: &str, address: &str, storage: &Memory, output: &CapturedOutput) -> u8 {
    let (env, storage) = (real::env("test").unwrap(), storage.clone());
    let variables = [("SEAWORTHY_ENDPOINTS".to_owned(), address.to_owned())];
    let context = Context::new(env, TaskGroup::default(), output.sink(), output.sink())
        .variables(variables.into())
        .with_storage(Box::new(move |_, _, _| Ok(Storage::new(storage.clone()))));
    let words = ["seaworthy"].into_iter().chain(line.split_whitespace());
    Box::pin(run(words.map(str::to_owned).collect(), &context)).await
}

/// Its HTTP port is fixed, because the archive uses the address in the list of members.
fn config(home: &Path) -> Config {
    let mut config = Config::single_node(home);
    config.listen.http = test_ports::address().to_string();
    config
}

async fn start(config: &mut Config, has_kafka: bool) -> Running {
    config.listen.kafka = has_kafka.then(|| "127.0.0.1:0".to_owned());
    let starting = server::start(real::env("n1").unwrap(), config.clone(), Knobs::default());
    let running = starting.await.unwrap();
    let mut status = running.handle.subscribe_status();
    status
        .wait_for(|status| status.leader.0 != 0)
        .await
        .unwrap();
    running
}

async fn start_with_topic(config: &mut Config) -> Running {
    let running = start(config, true).await;
    let (storage, output) = Default::default();
    let code = command("topic create a", &running.http_address, &storage, &output).await;
    assert_eq!(code, 0, "{}", output.text());
    running
}

async fn stop(running: Running) {
    running.handle.stop("test").await;
    running.ended().await;
}

#[tokio::test]
async fn a_failing_storage_is_no_reason_to_leave_topics_out() {
    let home = tempfile::tempdir().unwrap();
    let running = start_with_topic(&mut config(home.path())).await;
    let storage = Memory {
        refuses_partitions: true,
        ..Memory::default()
    };
    let output = CapturedOutput::default();
    let archiving = command(
        "backup archive --storage s",
        &running.http_address,
        &storage,
        &output,
    );
    let code = running
        .handle
        .clock()
        .timeout(WAIT_TIMEOUT, archiving)
        .await;
    let text = output.text();
    assert!(
        code.ok() == Some(1) && text.contains("bucket is full"),
        "{text}"
    );
    assert!(storage.objects.lock().unwrap().is_empty());
    stop(running).await;
}

#[tokio::test]
async fn topics_are_backed_up_as_soon_as_their_partitions_return() {
    let home = tempfile::tempdir().unwrap();
    let mut config = config(home.path());
    stop(start_with_topic(&mut config).await).await;
    let running = start(&mut config, false).await;
    let (address, clock) = (running.http_address.clone(), running.handle.clock().clone());
    let (storage, output) = (Memory::default(), CapturedOutput::default());
    let printed = async |expected: &str| {
        while !output.text().contains(expected) {
            clock.sleep(Duration::from_millis(20)).await;
        }
    };
    let left_out = async || {
        let listed = backup::archive::list(&Storage::new(storage.clone())).await;
        let newest = backup::archive::newest_of_each_cluster(listed.unwrap()).remove(0);
        newest.manifest.unwrap().topics.unwrap().left_out
    };
    let steps = Box::pin(async {
        printed("would lose the records of topics; next attempt").await;
        assert!(left_out().await.contains("a"));
        stop(running).await;
        let running = start(&mut config, true).await;
        printed("topic backups have resumed").await;
        assert!(left_out().await.is_empty());
        stop(running).await;
    });
    let line = "backup archive --storage s --interval 200ms";
    tokio::select! {
        biased; // The archive never ends by itself.
        done = clock.timeout(WAIT_TIMEOUT, steps) => assert!(done.is_ok(), "{}", output.text()),
        code = command(line, &address, &storage, &output) => panic!("{code}: {}", output.text()),
    }
}
