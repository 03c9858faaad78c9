//! The machine of the witness, in a third place.

use super::Pair;
use super::bugs::SiteBug;
use crate::cluster::operator::NoJournal;
use crate::env::world::SimWorld;
use crate::trace::timeline::State;
use crate::trace::{Level, Recorder};
use madsim::runtime::Handle;
use madsim::task::NodeId;
use simdisk::CrashMode;
use site::witness::{STATE_FILE, TOKEN_FILE};
use std::path::Path;
use std::time::Duration;

pub(super) const HOST: &str = "witness";
pub(super) const ADDRESS: &str = "witness:8300";
const DIR: &str = "/simdisk/witness/data";

pub(super) fn start(world: &SimWorld, recorder: &Recorder) -> NodeId {
    world.network.add_host(HOST);
    simdisk::disk(HOST).set_name_mode(simdisk::NameMode::Strict);
    let (world, recorder) = (world.clone(), recorder.clone());
    let init = move || {
        let (world, recorder) = (world.clone(), recorder.clone());
        async move {
            let env = world.env(HOST, NoJournal);
            let Err(why) = site::witness::run(&env, Path::new(DIR), ADDRESS, None).await;
            recorder.fail(format!("the witness has ended: {why}"));
            std::future::pending::<()>().await;
        }
    };
    let executor = Handle::current();
    executor.create_node().name(HOST).init(init).build().id()
}

pub(super) fn token() -> Option<Vec<u8>> {
    simdisk::disk(HOST).read_file(&format!("data/{TOKEN_FILE}"))
}

impl Pair {
    pub(super) async fn power_off_witness(&self) {
        let disk = simdisk::disk(HOST);
        let Some(node) = self.witness.filter(|_| !disk.is_down()) else {
            return;
        };
        self.recorder.log(HOST, Level::Story, "LOSES POWER");
        self.recorder.state_changed(HOST, State::Down);
        self.world.network.host_power_loss(HOST);
        disk.power_loss(CrashMode::LoseAll);
        Handle::current().kill(node);
        madsim::time::sleep(Duration::from_millis(1)).await;
    }

    /// Ends it with the run, before the network does.
    pub(super) fn stop_witness(&self) {
        if let Some(node) = self.witness {
            simdisk::disk(HOST).freeze();
            Handle::current().kill(node);
        }
    }

    pub(super) fn power_on_witness(&self) {
        let Some(node) = self.witness.filter(|_| simdisk::disk(HOST).is_down()) else {
            return;
        };
        simdisk::disk(HOST).power_on();
        self.world.network.host_up(HOST);
        self.recorder.log(HOST, Level::Story, "is started");
        self.recorder.state_changed(HOST, State::Starting);
        Handle::current().restart(node);
    }

    /// The witness loses power for a moment, within the next three seconds.
    #[expect(clippy::disallowed_methods, reason = "the file is on a simulated disk")]
    pub(super) async fn restart_witness(&self) {
        if self.witness.is_none() {
            return;
        }
        let before = simdisk::disk(HOST).read_file(&format!("data/{STATE_FILE}"));
        self.pause(0..3_000).await;
        self.power_off_witness().await;
        self.pause(0..500).await;
        self.power_on_witness();
        if let Some(before) = before.filter(|_| self.bug == Some(SiteBug::WitnessForgets)) {
            std::fs::write(Path::new(DIR).join(STATE_FILE), before).expect("the disk works");
        }
    }
}
