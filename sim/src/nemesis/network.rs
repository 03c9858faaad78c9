//! Network faults.

use super::Faults;
use crate::trace::Level;
use crate::trace::timeline::FaultKind;
use base::sync::lock;
use rand::RngExt;
use rand::seq::SliceRandom;
use scenarios::{CutDirection, CutShape};
use std::time::Duration;
use workloads::injected::FaultKind as Injection;

impl Faults {
    pub(super) async fn partition(&self, cut: CutShape, flow: CutDirection, span: Duration) {
        let sides = self.sides(cut);
        if sides.iter().filter(|side| !side.is_empty()).count() > 1 {
            self.count_fault();
        }
        self.cut(sides, flow, span).await;
    }

    /// Blocks traffic between these sides for `span`.
    pub(super) async fn cut(&self, sides: Vec<Vec<String>>, flow: CutDirection, span: Duration) {
        let text: Vec<String> = sides.iter().map(|side| side.join("+")).collect();
        self.cluster.recorder.log(
            "net",
            Level::Story,
            format!("CUT {} ({})", text.join(" | "), flow_words(flow)),
        );
        self.cluster.recorder.sometimes("the network was cut");
        let description = match flow {
            CutDirection::Symmetric => format!("cut: {}", text.join(" | ")),
            CutDirection::Outbound => {
                format!("{} cannot send to {}", text[0], text[1..].join(", "))
            }
            CutDirection::Inbound => {
                format!("{} cannot receive from {}", text[0], text[1..].join(", "))
            }
        };
        let (recorder, now) = (&self.cluster.recorder, self.cluster.recorder.now());
        recorder.add_fault("net", FaultKind::Cut, (now, now + span), description);
        let network = &self.cluster.world.network;
        let mut blocked = Vec::new();
        for (place, side) in sides.iter().enumerate() {
            for other in sides.iter().skip(place + 1) {
                for a in side {
                    for b in other {
                        if flow != CutDirection::Inbound {
                            blocked.push((a.clone(), b.clone()));
                        }
                        if flow != CutDirection::Outbound {
                            blocked.push((b.clone(), a.clone()));
                        }
                    }
                }
            }
        }
        for (from, to) in &blocked {
            network.block(from, to);
            recorder.begin_fault(from, Injection::CutTo(to.clone()));
        }
        lock(&self.cuts).extend(blocked.iter().cloned());

        madsim::time::sleep(span).await;

        let mut cuts = lock(&self.cuts);
        for link @ (from, to) in &blocked {
            let own = cuts.iter().position(|cut| cut == link);
            cuts.swap_remove(own.expect("it was added above"));
            if !cuts.contains(link) {
                network.unblock(from, to);
                recorder.end_fault(from, &Injection::CutTo(to.clone()));
            }
        }
        self.cluster.recorder.log("net", Level::Story, "is healed");
    }

    /// Chooses the sides of a partition.
    fn sides(&self, cut: CutShape) -> Vec<Vec<String>> {
        let nodes = self.nodes();
        let mut all = nodes.managers.clone();
        self.with_rng(|rng| all.shuffle(rng));
        nodes.move_leader_first(&mut all);
        let minority = (all.len() - 1) / 2;
        let first = match cut {
            CutShape::AllIsolated => return all.into_iter().map(|name| vec![name]).collect(),
            CutShape::Bridge => {
                // The node that is taken out here is on no side and keeps all its links.
                if all.len() > 2 {
                    let place = self.with_rng(|rng| rng.random_range(0..all.len()));
                    all.remove(place);
                }
                all.len().div_ceil(2)
            }
            CutShape::LeaderFromCoordinator => {
                if let Some(followers) = all.get_mut(1..) {
                    followers.sort_by_key(|name| Some(name) != nodes.coordinator.as_ref());
                }
                all.truncate(2);
                if all.get(1) == nodes.coordinator.as_ref() {
                    let recorder = &self.cluster.recorder;
                    recorder.sometimes("the coordinator was cut from the leader");
                }
                1
            }
            CutShape::LeaderAlone => 1,
            CutShape::LeaderInMinority => minority,
            CutShape::LeaderInMajority => all.len() - minority,
            CutShape::Random => {
                self.with_rng(|rng| all.shuffle(rng));
                self.with_rng(|rng| rng.random_range(1..all.len().max(2)))
            }
        };
        let rest = all.split_off(first.min(all.len()));
        vec![all, rest]
    }

    pub(super) async fn lose_responses(&self, names: Vec<String>, share: f64, span: Duration) {
        let network = &self.cluster.world.network;
        for name in &names {
            self.log(
                name,
                format!("LOSES {:.0} % of its responses", share * 100.0),
            );
            self.mark_fault(name, FaultKind::Cut, span, "responses are lost");
            network.lose_responses(name, share);
        }
        madsim::time::sleep(span).await;
        for name in &names {
            network.lose_responses(name, 0.0);
        }
    }

    /// Ends when the last late message has arrived.
    pub(super) async fn delay_messages(
        &self,
        names: Vec<String>,
        (share, delay_max): (f64, Duration),
        span: Duration,
    ) {
        let network = &self.cluster.world.network;
        for name in &names {
            let percent = share * 100.0;
            self.log(
                name,
                format!("{percent:.1} % of its messages are up to {delay_max:.1?} LATE"),
            );
            self.mark_fault(name, FaultKind::Cut, span + delay_max, "messages are late");
            self.cluster.recorder.sometimes("messages were late");
            network.delay_segments(name, share, delay_max);
        }

        madsim::time::sleep(span).await;
        for name in &names {
            network.delay_segments(name, 0.0, Duration::ZERO);
        }
        madsim::time::sleep(delay_max).await;
    }
}

/// The direction of a partition, for the event log; the first side is named first.
fn flow_words(flow: CutDirection) -> &'static str {
    match flow {
        CutDirection::Symmetric => "both directions",
        CutDirection::Outbound => "the first side cannot send",
        CutDirection::Inbound => "the first side cannot receive",
    }
}
