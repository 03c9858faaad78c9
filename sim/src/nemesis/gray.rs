//! Gray failures: a machine is half broken, while its worker keeps sending heartbeats.

use super::Faults;
use crate::cluster::Cluster;
use crate::trace::timeline::FaultKind;
use scenarios::GrayFailure;
use simdisk::disk;
use std::time::Duration;
use workloads::injected::FaultKind as Injection;

impl Faults {
    pub(super) async fn break_partly(&self, names: Vec<String>, how: GrayFailure, span: Duration) {
        let (recorder, now) = (&self.cluster.recorder, self.cluster.recorder.now());
        let (text, probe) = describe(how);
        let kind = match how {
            GrayFailure::ReadOnlyDisk => FaultKind::Disk,
            _ => FaultKind::Cut,
        };

        for name in &names {
            self.log(name, text.to_owned());
            self.cluster.mark_faulty(name, now + span);
            recorder.timed_fault(name, Injection::Gray(how), span);
            recorder.add_fault(name, kind, (now, now + span), text);
            recorder.sometimes(probe);
            self.cluster.set_gray_failure(name, how, true);
        }

        madsim::time::sleep(span).await;
        for name in &names {
            // Another step may have the same fault.
            let later = (recorder.now() + Duration::from_nanos(1), Duration::MAX);
            if !recorder.injected(|faults| faults.had(name, &Injection::Gray(how), later)) {
                self.cluster.set_gray_failure(name, how, false);
                self.log(name, "is repaired".to_owned());
            }
        }
    }
}

impl Cluster {
    pub(crate) fn set_gray_failure(&self, name: &str, how: GrayFailure, is_broken: bool) {
        let network = &self.world.network;
        match how {
            GrayFailure::NoConnections if is_broken => network.fill_table(name),
            GrayFailure::NoConnections => network.empty_table(name),
            GrayFailure::LargePacketsLost => {
                for other in self.all_names().iter().filter(|it| *it != name) {
                    network.set_drops_large_packets(name, other, is_broken);
                }
            }
            GrayFailure::PublicLinkDown => network.set_public_link_down(name, is_broken),
            GrayFailure::ReadOnlyDisk => disk(name).set_read_only(is_broken),
            GrayFailure::HungProxy => {
                let machine = self.machine(name);
                if let Some(programs) = machine.as_ref().and_then(|it| it.programs()) {
                    programs.set_proxy_hung(is_broken);
                }
            }
        }
    }
}

/// The text for the story of a run, and the probe.
fn describe(how: GrayFailure) -> (&'static str, &'static str) {
    match how {
        GrayFailure::NoConnections => (
            "accepts no new connections: its connection table is full",
            "a connection table was full",
        ),
        GrayFailure::LargePacketsLost => ("loses large packets", "large packets were lost"),
        GrayFailure::PublicLinkDown => ("its public link is down", "a public link was down"),
        GrayFailure::ReadOnlyDisk => ("its disk is read-only", "a disk was read-only"),
        GrayFailure::HungProxy => ("its proxy hangs", "a proxy hung"),
    }
}
