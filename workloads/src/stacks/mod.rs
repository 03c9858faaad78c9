//! Generated Compose stacks, and the model of what their files promise. Pure.
//!
//! Reading order: `definition`, one service of a file; this file, what the operator wants;
//! `destination`, how services are reached; `check`, the comparison with the processes that ran;
//! [`volumes`], the files that those have written.

mod check;
mod definition;
mod destination;
pub mod volumes;

pub use check::{FailedMove, Observed};
pub use definition::{Definition, EDIT_LABEL, Role};
pub use destination::{Destination, HTTP2_TARGET, Ingress};

use crate::swarm::{Scale, Swarm};
use definition::{FEATURES, Feature};
use rand::RngExt;
use rand::seq::IteratorRandom;
use serde_json::json;
use std::collections::{BTreeMap, BTreeSet};

/// The names of the stacks. Both have a `db`, which must not be mixed up.
pub const STACKS: [&str; 2] = ["shop", "blog"];
/// The secret that the operator updates by hand. Files call it external.
pub const PASSWORD: &str = "shop-password";
/// An environment variable with another value in each request for a one-off run.
pub const RUN_VARIABLE: &str = "RUN";
/// Every secret value begins with this, so that one search of a disk finds them all.
pub const SECRET_MARK: &str = "clear.text.of.";

/// The copy in which a release of `shop` is tried. No model knows its data, because its restore
/// point is used before a checker can read it.
pub const TRIAL: &str = "shop-trial";

/// Whether a service, a volume or its directory belongs to a generated stack.
pub fn is_own(name: &str) -> bool {
    let stack = name.split_once('-').map(|(stack, _)| stack);
    stack.is_some_and(|stack| STACKS.contains(&stack)) && !name.starts_with(TRIAL)
}

/// How the operator has chosen where the volumes of a stack are stored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Replication {
    /// `apply --replicate-volumes`.
    Flag,
    /// `x-replicated` on each volume.
    Key(bool),
}

/// The operator's files, with their history.
pub struct Stacks {
    features: Swarm<Feature>,
    replicas_max: u32,
    /// Whether the files may use only what also works without releases, with plain services.
    is_plain: bool,
    /// Whether machines are removed during the run, which waits for their tasks to move.
    pub must_drain: bool,
    pub workers: Vec<String>,
    /// The services of the files, by full name.
    pub wanted: BTreeMap<String, Definition>,
    /// Every definition so far, indexed by [`Definition::revision`].
    revisions: Vec<Definition>,
    edits: u32,
    /// The acknowledged versions of [`PASSWORD`].
    pub passwords: BTreeMap<u64, String>,
    /// Services whose tasks the operator has given a reason to stop.
    pub disturbed: BTreeSet<String>,
    /// By stack. The others have local volumes.
    pub replication: BTreeMap<&'static str, Replication>,
}

impl Stacks {
    pub fn draw(scale: Scale, workers: Vec<String>, is_plain: bool, rng: &mut impl RngExt) -> Self {
        let mut stacks = Stacks {
            features: Swarm::draw(&[], &FEATURES.map(|feature| (feature, 1)), rng),
            replicas_max: [2, 4, 10][scale as usize],
            is_plain,
            must_drain: false,
            workers,
            wanted: BTreeMap::new(),
            revisions: Vec::new(),
            edits: 0,
            passwords: BTreeMap::new(),
            disturbed: BTreeSet::new(),
            replication: BTreeMap::new(),
        };
        let share = [0.14, 0.35, 0.55][scale as usize];
        for stack in &STACKS[..1 + usize::from(rng.random_bool(share))] {
            for role in Role::ALL {
                if role.is_required() || rng.random_bool(share) {
                    stacks.define(stack, role, false, rng);
                }
            }
        }
        stacks.disturbed.clear();
        stacks
    }

    pub fn names(&self) -> BTreeSet<&'static str> {
        self.wanted.values().map(|service| service.stack).collect()
    }

    pub fn needs_password(&self) -> bool {
        self.features.has(&Feature::Password)
    }

    pub fn pick(&self, rng: &mut impl RngExt) -> Definition {
        let service = self.wanted.values().choose(rng);
        service.expect("some services are required").clone()
    }

    /// Adds a service to its file, or gives it a new revision.
    pub fn define(
        &mut self,
        stack: &'static str,
        role: Role,
        is_broken: bool,
        rng: &mut impl RngExt,
    ) {
        self.edits += 1;
        let service = Definition::draw(self, stack, role, is_broken, rng);
        self.revisions.push(service.clone());
        self.disturb(stack, role);
        self.wanted.insert(service.name(), service);
    }

    /// Adds an optional service to its file, or removes it.
    pub fn toggle(&mut self, stack: &'static str, role: Role, rng: &mut impl RngExt) {
        self.disturb(stack, role);
        let is_needed = role.is_required() || role == Role::Migrate;
        if is_needed || self.wanted.remove(&role.name_in(stack)).is_none() {
            self.define(stack, role, false, rng);
        }
    }

    /// Publishes a service under its other port, which needs no new tasks.
    pub fn move_port(&mut self, name: &str) {
        self.edits += 1;
        if let Some(service) = self.wanted.get_mut(name) {
            service.port = service.port.map(|port| port ^ 1);
            service.edit = self.edits;
        }
    }

    /// Draws another number of replicas for the file, if the service can have one.
    pub fn scale(&mut self, name: &str, rng: &mut impl RngExt) -> Option<u32> {
        let service = self.wanted.get_mut(name)?;
        let replicas = rng.random_range(service.replica_range.clone()?);
        if replicas < std::mem::replace(&mut service.replicas, replicas) {
            self.disturbed.insert(name.to_owned());
        }
        Some(replicas)
    }

    pub fn is_replicated(&self, stack: &str) -> bool {
        matches!(
            self.replication.get(stack),
            Some(Replication::Flag | Replication::Key(true))
        )
    }

    /// Makes the local volumes of `stack` replicated, or the reverse.
    pub fn convert(&mut self, stack: &'static str, rng: &mut impl RngExt) {
        let choice = if self.is_replicated(stack) {
            Replication::Key(false)
        } else if rng.random_bool(0.7) && !self.is_plain {
            Replication::Flag
        } else {
            Replication::Key(true)
        };
        self.replication.insert(stack, choice);
    }

    pub fn disturb_stack(&mut self, stack: &str) {
        self.disturbed
            .extend(Role::ALL.map(|role| role.name_in(stack)));
    }

    /// A new label of a worker is a reason to move the services that have constraints.
    pub fn disturb_constrained(&mut self) {
        let services = self.wanted.values().filter(|it| it.has_constraints());
        self.disturbed.extend(services.map(Definition::name));
    }

    pub fn disturb_volumes(&mut self) {
        for stack in STACKS {
            self.disturb(stack, Role::Files);
        }
    }

    fn disturb(&mut self, stack: &str, role: Role) {
        self.disturbed.insert(role.name_in(stack));
        if role == Role::Files {
            // Their common volume changes between one writer and several.
            self.disturbed.insert(Role::Db.name_in(stack));
        }
    }

    /// The Compose file of `stack`.
    pub fn file(&self, stack: &str) -> String {
        let services = || self.wanted.values().filter(|it| it.stack == stack);
        let mut text = format!("name: {stack}\nservices:\n");
        text.extend(services().map(Definition::yaml));
        text += "networks: {back: {}, edge: {external: true}}\n";
        let mut volumes = json!({ "data": {}, "uploads": {}, "shard": { "x-per-replica": true } });
        if let Some(Replication::Key(value)) = self.replication.get(stack) {
            for name in ["data", "uploads", "shard"] {
                volumes[name]["x-replicated"] = json!(value);
            }
        }
        text += &format!("volumes: {volumes}\n");
        text += &format!("secrets: {{{PASSWORD}: {{external: true}}}}\n");
        let configs = services().filter_map(|service| {
            let (name, content) = (service.role.name(), service.config.as_ref()?);
            Some(format!("{name}: {{content: {content}}}"))
        });
        text + &format!("configs: {{{}}}\n", Vec::from_iter(configs).join(", "))
    }
}
