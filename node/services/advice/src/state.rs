//! What a program keeps, which decides whether it may have several replicas.
//!
//! A missing volume proves nothing: Redis keeps its data in memory, and cron must run once. So a
//! service is stateless only if its owner declares that, or if it runs a known image unchanged.
//! The lists of stores only add warnings. A store that they lack is [`State::Unknown`].

use compose::STATE_LABEL;
use service::Spec;
use service::spec::Mode;

/// Repositories on Docker Hub.
const STATELESS: &str = "nginx nginxinc/nginx-unprivileged httpd traefik/whoami";
/// These two lists have the last part of a repository, from any publisher.
const CACHES: &str = "dragonfly keydb memcached redict redis valkey";
const STORES: &str = "cassandra clickhouse-server cockroach consul couchdb cp-kafka cp-zookeeper \
    eclipse-mosquitto elasticsearch etcd influxdb kafka mariadb meilisearch minio mongo mongodb \
    mysql nats neo4j opensearch pgvector postgis postgres postgresql qdrant rabbitmq redis-stack \
    redis-stack-server redpanda solr timescaledb typesense zookeeper";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum State {
    /// It may hold state, or have to run once.
    Unknown,
    /// Its replicas are interchangeable.
    Stateless,
    /// Each replica has its own data, which may be lost unless it is in a named volume.
    Cache,
    /// A program that is often a cache, but may as well hold a job queue.
    MaybeCache,
    /// Each replica has its own data.
    Local,
    /// The program replicates its data itself.
    Replicated,
}

impl State {
    pub fn of(spec: &Spec) -> State {
        if let Some(label) = spec.labels.get(STATE_LABEL) {
            return [
                State::Stateless,
                State::Cache,
                State::MaybeCache,
                State::Local,
                State::Replicated,
            ]
            .into_iter()
            .find(|state| state.label() == Some(label.as_str()))
            .unwrap_or(State::Unknown);
        }
        let container = &spec.container;
        let repository = repository(spec.image.as_deref().unwrap_or_default());
        let program = repository.rsplit('/').next().unwrap_or(repository);
        let is_in = |list: &str, name: &str| list.split(' ').any(|known| known == name);
        let command = [&spec.command[..], &container.args[..]].concat().join(" ");
        if is_in(CACHES, program) && !may_persist(&command) {
            State::MaybeCache
        } else if is_in(CACHES, program) || is_in(STORES, program) {
            State::Local
        } else if is_in(STATELESS, repository)
            && command.is_empty()
            && spec.may_overlap()
            && !container.binds.iter().any(|bind| bind.is_local_data())
        {
            State::Stateless
        } else {
            State::Unknown
        }
    }

    /// Its value in the label that `x-state` and exports set.
    pub fn label(self) -> Option<&'static str> {
        match self {
            State::Unknown => None,
            State::Stateless => Some("none"),
            State::Cache => Some("cache"),
            State::MaybeCache => Some("maybe-cache"),
            State::Local => Some("local"),
            State::Replicated => Some("replicated"),
        }
    }

    /// Whether `spec` has several replicas with separate data, so that a response depends on which
    /// of them gets the request.
    pub fn is_split(self, spec: &Spec) -> bool {
        let is_global = spec.mode == Mode::Global;
        let has_own_volumes = spec.volumes.iter().any(|mount| mount.per_replica);
        match self {
            _ if !is_global && spec.replicas < 2 => false,
            State::Stateless | State::Replicated => false,
            State::Cache | State::MaybeCache | State::Local => {
                has_own_volumes || spec.volumes.is_empty()
            }
            // The files of an agent on each machine are meant to differ.
            State::Unknown => has_own_volumes && (!is_global || crate::has_outside_clients(spec)),
        }
    }
}

/// `nginx` for `docker.io/library/nginx:1@sha256:...`.
fn repository(image: &str) -> &str {
    let name = image.split('@').next().unwrap_or(image);
    let tagged = name.rsplit_once(':').filter(|(_, tag)| !tag.contains('/'));
    let name = tagged.map_or(name, |(name, _)| name);
    name.trim_start_matches("docker.io/")
        .trim_start_matches("library/")
}

/// Whether the command line of Redis asks for persistence, or names a file that may.
fn may_persist(command: &str) -> bool {
    let mut intervals = command.split("--save ").skip(1);
    intervals.any(|rest| rest.starts_with(|first: char| first.is_ascii_digit()))
        || command.contains("--appendonly yes")
        || command.contains(".conf")
}
