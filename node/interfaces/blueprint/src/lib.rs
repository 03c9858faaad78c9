//! The description of a cluster that a rehearsal builds: machines, services, volumes and topics.
//!
//! Pure. It never has a secret or a value.

use base::knobs::Profile;
use service::Spec;
use service::spec::Amounts;
use service::status::Availability;
use std::collections::BTreeMap;

/// The label of a worker that names its zone.
pub const ZONE_LABEL: &str = "zone";
/// How long a service takes to start if nobody has measured or stated it, milliseconds.
pub const START_MS_DEFAULT: u64 = 2_000;

/// A cluster. One that was read has a manager, unique names, valid specifications, and refers only
/// to machines that exist and have the role.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Blueprint {
    pub settings: Settings,
    pub machines: Vec<Machine>,
    pub services: Vec<Service>,
    /// The machine of each volume that has one. The others go where their first task goes.
    pub volumes: BTreeMap<String, String>,
    pub topics: Vec<Topic>,
    /// What was assumed or left out, one sentence each, for the reader of the result.
    pub notes: Vec<String>,
}

/// What decides how fast the cluster reacts. `None` is the default of the product.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Settings {
    pub profile: Option<Profile>,
    /// The setting `workers.down_after_ms`.
    pub down_after_ms: Option<u64>,
    /// Round trip between machines of different zones. `None`: as within a zone.
    pub zone_round_trip_ms: Option<u64>,
}

/// What fails as a whole. Its manager and its worker both have its name.
#[derive(Clone, Debug, PartialEq)]
pub struct Machine {
    pub name: String,
    pub role: Role,
    /// Of its worker. Never zero.
    pub capacity: Amounts,
    /// All labels of its worker. [`ZONE_LABEL`] is also the zone of its manager.
    pub labels: BTreeMap<String, String>,
    /// Such as `linux/amd64`.
    pub platform: String,
    pub availability: Availability,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Role {
    Manager,
    Worker,
    #[default]
    Both,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Service {
    /// Has what placement, rollouts and the proxy use, and nothing of the application: no image, no
    /// variables, no secrets, and a placeholder as the command, also in a health check.
    pub spec: Spec,
    /// From the assignment of a task until it serves. `None`: [`START_MS_DEFAULT`] is assumed.
    pub start_ms: Option<u64>,
    /// The machine of each task now, by slot. Empty: the scheduler decides.
    pub tasks: Vec<String>,
    /// The services that it needs, as far as known: `depends_on` and `upstreams`.
    pub needs: Vec<String>,
}

#[derive(Clone, Debug, PartialEq)]
pub struct Topic {
    pub name: String,
    pub partitions: u32,
    pub replicas: u32,
    /// The managers of each partition now. Empty: the cluster decides.
    pub placement: Vec<Vec<String>>,
}

impl Machine {
    pub fn is_manager(&self) -> bool {
        self.role != Role::Worker
    }

    pub fn is_worker(&self) -> bool {
        self.role != Role::Manager
    }

    pub fn zone(&self) -> Option<&str> {
        self.labels.get(ZONE_LABEL).map(String::as_str)
    }
}
