//! Model-checks the lease and epoch protocol of replicated volumes with stateright.
//!
//! `volume-model [SEARCH...]` visits every state of these searches, or of all. It exits with 1, and
//! prints the steps, if a property is violated.
//!
//! All decisions are made by the crate `block`, as in the product. Reading order: [`clock`];
//! [`replica`] and [`device`], which call that crate; [`model`], the network and the faults;
//! [`properties`].
//!
//! Not modelled: Raft, disks, resyncs, changes of members, forced promotions, the device's write
//! buffer, growth, formatting, and the time that it takes to freeze tasks.

mod clock;
mod device;
mod model;
mod properties;
mod replica;

use clock::{FAST, LEASE, SLOW};
use device::Setup;
use model::Volume;
use stateright::{Checker, Expectation, HasDiscoveries, Model};
use std::process::ExitCode;
use std::time::Duration;

fn main() -> ExitCode {
    let names: Vec<String> = std::env::args().skip(1).collect();
    let mut volumes = searches();
    let is_known = |name: &String| volumes.iter().any(|volume| volume.name == name);
    if let Some(unknown) = names.iter().find(|name| !is_known(name)) {
        eprintln!("error: unknown search '{unknown}'");
        return ExitCode::from(2);
    }

    volumes.retain(|volume| names.is_empty() || names.iter().any(|name| name == volume.name));
    if volumes.into_iter().all(check) {
        ExitCode::SUCCESS
    } else {
        ExitCode::FAILURE
    }
}

/// One search with everything would be too large, so each one has what some mistakes need.
fn searches() -> Vec<Volume> {
    let device = |generation, lease: Duration, per_tick| Setup {
        generation,
        lease,
        per_tick,
    };
    let base = Volume {
        name: "",
        devices: Vec::new(),
        has_leases: true,
        has_grants: false,
        batches_max: 0,
        calls_max: 1,
        lag_max: 0,
        epoch_max: 2,
    };

    vec![
        // Two devices of one generation, as after a restart of the device process.
        Volume {
            name: "writes",
            devices: vec![device(1, LEASE, SLOW), device(1, LEASE, SLOW)],
            has_leases: false,
            batches_max: 2,
            lag_max: 1,
            epoch_max: 3,
            ..base.clone()
        },
        // The worst clocks, with leader changes and a follower that lags.
        Volume {
            name: "failover",
            devices: vec![device(1, LEASE, SLOW), device(2, LEASE, FAST)],
            lag_max: 2,
            ..base.clone()
        },
        // The same with renewals outside the log.
        Volume {
            name: "idle",
            devices: vec![device(1, LEASE, SLOW), device(2, LEASE, FAST)],
            has_grants: true,
            lag_max: 1,
            ..base.clone()
        },
        // Responses that overtake each other, and a successor with a shorter lease.
        Volume {
            name: "renewals",
            devices: vec![device(1, LEASE, SLOW), device(2, LEASE / 2, FAST)],
            calls_max: 2,
            ..base.clone()
        },
        // The third writer must wait for the first, although the second came in between.
        Volume {
            name: "three-writers",
            devices: vec![
                device(1, LEASE, SLOW),
                device(2, LEASE / 2, SLOW),
                device(3, LEASE / 2, FAST),
            ],
            epoch_max: 3,
            ..base
        },
    ]
}

/// Searches breadth-first and on one thread, so that a counterexample is short and repeatable.
fn check(volume: Volume) -> bool {
    let name = volume.name;
    let properties = volume.properties();
    let builder = volume.checker().finish_when(HasDiscoveries::AnyFailures);
    let checker = builder.spawn_bfs().join();
    println!(
        "{name}: {} states, {} transitions, depth {}",
        checker.unique_state_count(),
        checker.state_count(),
        checker.max_depth()
    );

    let mut is_safe = true;
    let mut unreached = Vec::new();
    for property in properties {
        match (property.expectation, checker.discovery(property.name)) {
            (Expectation::Always, Some(path)) => {
                is_safe = false;
                println!("VIOLATED {}", property.name);
                for action in path.into_actions() {
                    println!("    {action:?}");
                }
            }
            (Expectation::Sometimes, None) => unreached.push(property.name),
            _ => {}
        }
    }

    // A violation ends the search early, so it may not have reached everything.
    if is_safe && !unreached.is_empty() {
        println!("NOT REACHED {}", unreached.join(", "));
    }
    is_safe && unreached.is_empty()
}
