//! Chooses the nodes that a step of a scenario means.

use rand::RngExt;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;
use scenarios::Target;

/// Number of zones over which the nodes of a run are spread.
pub const ZONES: u32 = 3;

/// The zone of the machine with this number, which counts from 1.
pub fn zone(number: u32) -> String {
    format!("z{}", (number - 1) % ZONES + 1)
}

/// What a run knows about its nodes when a step begins. All lists are sorted.
#[derive(Clone, Debug, Default)]
pub struct Nodes {
    /// All managers, running or not.
    pub managers: Vec<String>,
    pub running_managers: Vec<String>,
    /// Managers that are not members any more, but may still run.
    pub removed_managers: Vec<String>,
    pub leader: Option<String>,
    /// The manager that joined last with a token.
    pub newest_manager: Option<String>,
    /// See [`Target::PartitionLeader`] and [`Target::Coordinator`].
    pub partition_leader: Option<String>,
    pub coordinator: Option<String>,
    /// See [`Target::ThatMachine`].
    pub trigger: Option<String>,
    pub floating_ip_holder: Option<String>,
    pub workers: Vec<String>,
    /// Service and worker of each running task.
    pub tasks: Vec<(String, String)>,
}

impl Nodes {
    /// The names of the nodes that `target` means. The same random numbers give the same nodes.
    pub fn resolve(&self, target: &Target, rng: &mut ChaCha8Rng) -> Vec<String> {
        match target {
            Target::Leader => vec![self.leader.clone().unwrap_or_else(|| self.any(rng))],
            Target::PartitionLeader => {
                vec![
                    self.partition_leader
                        .clone()
                        .unwrap_or_else(|| self.any(rng)),
                ]
            }
            Target::Coordinator => vec![self.coordinator.clone().unwrap_or_else(|| self.any(rng))],
            Target::Any => vec![self.any(rng)],
            Target::Follower => {
                let mut others = self.candidates().to_vec();
                others.retain(|name| Some(name) != self.leader.as_ref());
                vec![if others.is_empty() {
                    self.any(rng)
                } else {
                    one_of(&others, rng)
                }]
            }
            Target::Minority => {
                let mut members = shuffled(&self.managers, rng);
                members.retain(|name| !self.removed_managers.contains(name));
                members.truncate(members.len().saturating_sub(1) / 2);
                members
            }
            Target::Majority => {
                let mut majority = shuffled(&self.managers, rng);
                self.move_leader_first(&mut majority);
                majority.truncate(majority.len() / 2 + 1);
                majority
            }
            Target::All => self.managers.clone(),
            Target::Newest => {
                let newest = self.newest_manager.iter();
                let newest = newest.filter(|name| self.managers.contains(name));
                newest.cloned().collect()
            }
            Target::LeaderSide => self.with_some_workers(&Target::Leader, rng),
            Target::FollowerSide => self.with_some_workers(&Target::Follower, rng),
            Target::AllOthers => self.all(),
            Target::Rack(number) => in_rack(self.all(), *number),
            Target::ManagersAndRack(number) => {
                let workers = in_rack(self.workers.clone(), *number);
                self.with_managers(workers)
            }
            Target::AnyMachine => vec![one_of(&self.all(), rng)],
            Target::ThatMachine => vec![self.trigger.clone().unwrap_or_else(|| self.any(rng))],
            Target::FloatingIpHolder => Vec::from_iter(self.floating_ip_holder.clone()),
            Target::AllWorkers => self.workers.clone(),
            Target::SomeWorkers => {
                let mut some = shuffled(&self.workers, rng);
                some.truncate((some.len().saturating_sub(1) / 2).max(1));
                some
            }
            Target::AnyWorker => first(shuffled(&self.workers, rng)),
            Target::Worker(number) => {
                let names = [format!("w{number}"), format!("n{number}")].into_iter();
                names.filter(|name| self.workers.contains(name)).collect()
            }
            Target::WorkerOf(service) => {
                let mut tasks = self.tasks.iter();
                match tasks.find(|(of, _)| of == service) {
                    Some((_, worker)) => vec![worker.clone()],
                    None => first(shuffled(&self.workers, rng)),
                }
            }
        }
    }

    /// Puts the leader first, if it is in the list.
    pub fn move_leader_first(&self, names: &mut [String]) {
        let place = names
            .iter()
            .position(|name| Some(name) == self.leader.as_ref());
        if let Some(place) = place {
            names.swap(0, place);
        }
    }

    /// All managers and workers.
    fn all(&self) -> Vec<String> {
        self.with_managers(self.workers.clone())
    }

    /// A machine with a manager and a worker is listed once.
    fn with_managers(&self, mut workers: Vec<String>) -> Vec<String> {
        workers.retain(|name| !self.managers.contains(name));
        [self.managers.clone(), workers].concat()
    }

    /// The running managers, or all if none runs.
    fn candidates(&self) -> &[String] {
        if self.running_managers.is_empty() {
            &self.managers
        } else {
            &self.running_managers
        }
    }

    fn any(&self, rng: &mut ChaCha8Rng) -> String {
        one_of(self.candidates(), rng)
    }

    fn with_some_workers(&self, manager: &Target, rng: &mut ChaCha8Rng) -> Vec<String> {
        let mut side = self.resolve(manager, rng);
        side.extend(self.resolve(&Target::SomeWorkers, rng));
        side
    }
}

fn one_of(names: &[String], rng: &mut ChaCha8Rng) -> String {
    names[rng.random_range(0..names.len())].clone()
}

fn shuffled(names: &[String], rng: &mut ChaCha8Rng) -> Vec<String> {
    let mut names = names.to_vec();
    names.shuffle(rng);
    names
}

fn first(mut names: Vec<String>) -> Vec<String> {
    names.truncate(1);
    names
}

/// The nodes of a rack, which is a zone. Nodes are spread over the zones by their numbers.
fn in_rack(mut names: Vec<String>, number: u32) -> Vec<String> {
    names.retain(|name| {
        let digits: String = name.chars().filter(char::is_ascii_digit).collect();
        let own = digits.parse::<u32>().ok();
        own.is_some_and(|own| (own + ZONES - 1) % ZONES + 1 == number)
    });
    names
}

#[cfg(test)]
mod tests {
    use super::*;
    use rand_core::SeedableRng;

    fn nodes() -> Nodes {
        let names =
            |prefix: &str, count: u32| (1..=count).map(|n| format!("{prefix}{n}")).collect();
        Nodes {
            managers: names("n", 5),
            running_managers: names("n", 4),
            leader: Some("n3".to_owned()),
            workers: names("w", 5),
            tasks: vec![("web".to_owned(), "w4".to_owned())],
            ..Nodes::default()
        }
    }

    #[test]
    fn each_target_means_the_right_nodes() {
        let nodes = nodes();
        for seed in 0..50 {
            let mut rng = ChaCha8Rng::seed_from_u64(seed);
            let mut resolve = |target: Target| nodes.resolve(&target, &mut rng);
            assert_eq!(resolve(Target::Leader), ["n3"]);
            let follower = &resolve(Target::Follower)[0];
            assert!(
                ["n1", "n2", "n4"].contains(&follower.as_str()),
                "{follower}"
            );
            assert_eq!(resolve(Target::Minority).len(), 2);
            let majority = resolve(Target::Majority);
            assert_eq!((majority.len(), majority[0].as_str()), (3, "n3"));
            assert_eq!(resolve(Target::Rack(2)), ["n2", "n5", "w2", "w5"]);
            assert_eq!(resolve(Target::WorkerOf("web".to_owned())), ["w4"]);
            assert_eq!(resolve(Target::WorkerOf("db".to_owned())).len(), 1);
            assert_eq!(resolve(Target::Worker(9)), [""; 0]);
            assert_eq!(resolve(Target::LeaderSide).len(), 3);
            assert!(resolve(Target::Newest).is_empty());
        }
    }

    #[test]
    fn without_a_leader_and_running_managers_any_manager_is_chosen() {
        let nodes = Nodes {
            leader: None,
            running_managers: Vec::new(),
            ..nodes()
        };
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let leader = nodes.resolve(&Target::Leader, &mut rng);
        assert!(nodes.managers.contains(&leader[0]));
    }
}
