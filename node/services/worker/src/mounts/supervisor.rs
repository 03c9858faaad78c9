//! Keeps one replicated volume mounted for as long as somebody needs it.

use super::space::Limiter;
use super::table::{Table, Volume};
use super::{Device, DeviceConfig, DeviceState, Mounter, Mounts, RETRY_MIN, reaches};
use futures::future::OptionFuture;
use std::sync::Arc;
use std::time::Duration;
use worker_protocol::assignment::Attachment;

/// The longest pause between two devices. One that has lasted longer resets the backoff.
const RETRY_MAX: Duration = Duration::from_secs(5);
/// How long a volume stays mounted between a task and its replacement.
const LINGER: Duration = Duration::from_secs(5);
/// After this time a device that cannot detach, or does not respond, is aborted.
const DEVICE_TIMEOUT: Duration = Duration::from_secs(30);
/// The time to detach when the machine shuts down.
pub(super) const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(3);
const GROWTH_INTERVAL: Duration = Duration::from_secs(5);

pub(super) struct Supervisor {
    pub(super) mounts: Mounts,
    pub(super) mounter: Arc<dyn Mounter>,
    pub(super) name: String,
}

impl Supervisor {
    pub(super) async fn run(self) {
        let (mounts, name) = (&self.mounts, self.name.as_str());
        let adopted = mounts.table.borrow().device(name).cloned();
        if let Some(device) = adopted {
            self.supervise(device).await;
        }
        let (clock, mut pause) = (&mounts.env.clock, RETRY_MIN);
        while let Some(attachment) = self.next_attachment().await {
            let began = clock.now();
            if self.mount(attachment).await || clock.now().since(began) > RETRY_MAX {
                pause = RETRY_MIN;
                continue;
            }
            let changing = mounts.until(|table| table.wanted(name) != Some(attachment));
            clock.timeout(pause, changing).await.ok();
            pause = (pause * 2).min(RETRY_MAX);
        }
    }

    /// Removes the volume from the table if nobody needs it. A process of an earlier mount must
    /// never see the next one, which may lack its last writes.
    async fn next_attachment(&self) -> Option<Attachment> {
        let mut changes = self.mounts.table.subscribe();
        loop {
            let mut next = None;
            let is_removed = self.mounts.table.send_if_modified(|table| {
                let wanted = table.wanted(&self.name);
                next = wanted
                    .filter(|wanted| wanted.generation > 0 && !table.has_processes(&self.name));
                wanted.is_none() && table.volumes.remove(&self.name).is_some()
            });
            if is_removed || next.is_some() {
                return next;
            }
            changes.changed().await.ok()?;
        }
    }

    /// Runs one device to its end. Returns whether that was on purpose.
    async fn mount(&self, attachment: Attachment) -> bool {
        tracing::debug!(volume = self.name, ?attachment, "attaching");
        let starting = self.mounter.host().start_device(DeviceConfig {
            group: attachment.group,
            generation: attachment.generation,
            size_bytes: attachment.size_bytes,
            dir: self.mounts.path(&self.name),
        });
        match starting.await {
            Ok(device) => {
                self.update(|volume| volume.device = Some(Arc::clone(&device)));
                self.supervise(device).await
            }
            Err(why) => {
                self.fail(why);
                false
            }
        }
    }

    async fn supervise(&self, device: Arc<dyn Device>) -> bool {
        let limiter = Limiter::new(&self.mounts, &*self.mounter, &self.name, &device);
        let served = tokio::select! {
            biased; // The device's own reason is the most precise.
            why = self.follow(&device) => Err(why),
            served = self.serve(&device) => served,
            never = limiter.run() => match never {},
            never = self.check_growth(&device) => match never {},
        };
        match &served {
            Ok(()) => self.detach(&device).await,
            Err(why) => self.fail(why.clone()),
        }
        device.abort().await;
        served.is_ok()
    }

    /// Wakes the readers of the table whenever the device's state changes. Returns why it ended.
    async fn follow(&self, device: &Arc<dyn Device>) -> String {
        let mut states = device.state();
        loop {
            let state = states.borrow_and_update().clone();
            tracing::debug!(volume = self.name, ?state, "device state");
            match state {
                DeviceState::Ended(why) => return why,
                DeviceState::Attaching => {}
                DeviceState::Mounted | DeviceState::Frozen => {
                    self.update(|volume| volume.failure = None)
                }
            }
            if states.changed().await.is_err() {
                return "its device process has exited".to_owned();
            }
        }
    }

    /// Tells the device its tasks, until it is no longer needed and has left the table.
    async fn serve(&self, device: &Arc<dyn Device>) -> Result<(), String> {
        let (table, clock) = (&self.mounts.table, &self.mounts.env.clock);
        let mut changes = table.subscribe();
        let (mut registered, mut lingers, mut idle_since) = (None, false, None);
        loop {
            let tasks = changes.borrow_and_update().tasks(&self.name);
            if !tasks.is_empty() {
                lingers = !tasks.is_disjoint(&table.borrow().replaced_here);
                idle_since = None;
            } else if lingers && idle_since.is_none() {
                idle_since = Some(clock.now());
            }
            let kept_until = idle_since
                .map(|since| since.plus(LINGER))
                .filter(|until| clock.now() < *until);
            if table.send_if_modified(|table| self.withdraw(table, kept_until.is_some())) {
                return Ok(());
            }
            if registered.as_ref() != Some(&tasks) {
                let setting = device.set_tasks(Vec::from_iter(tasks.iter().copied()));
                self.unless_stuck(setting).await?;
                self.update(|volume| volume.registered.clone_from(&tasks));
                registered = Some(tasks);
            }
            let lingering = OptionFuture::from(kept_until.map(|until| clock.sleep_until(until)));
            tokio::select! {
                biased; // Both have the same effect.
                _ = changes.changed() => {}
                Some(()) = lingering => {}
            }
        }
    }

    /// Takes the device out of the table if it must go. From then on no task can start on it.
    fn withdraw(&self, table: &mut Table, lingers: bool) -> bool {
        let name = &self.name;
        let must_go = table.is_closed
            || table.blocks_stop(name)
            || table.wanted(name).is_none() && !lingers
            || table.is_outdated(name) && !table.has_processes(name);
        if must_go {
            table.volumes.insert(name.clone(), Volume::default());
        }
        must_go
    }

    /// Only the abort that follows is needed for safety. This spares the next writer the lease.
    async fn detach(&self, device: &Arc<dyn Device>) {
        if self.mounts.table.borrow().has_processes(&self.name) {
            return; // A task has survived its kill, so the lease must run out.
        }
        match self.unless_stuck(device.detach()).await {
            Ok(()) => tracing::debug!(volume = self.name, "detached"),
            Err(error) => tracing::warn!(volume = self.name, error, "cannot detach a volume"),
        }
    }

    async fn unless_stuck(&self, request: super::Outcome<()>) -> Result<(), String> {
        let clock = &self.mounts.env.clock;
        let limit = clock.time_scale().of(DEVICE_TIMEOUT);
        let closing = async {
            self.mounts.until(|table| table.is_closed).await;
            clock.sleep(SHUTDOWN_TIMEOUT).await;
        };
        tokio::select! {
            biased; // A late response still counts.
            result = request => result,
            _ = clock.timeout(limit, closing) => Err("its device timed out".to_owned()),
        }
    }

    async fn check_growth(&self, device: &Arc<dyn Device>) -> ! {
        reaches(device, |state| *state == DeviceState::Mounted).await;
        loop {
            let growth_error = device.growth_error().await;
            self.mounts.table.send_if_modified(|table| {
                let volume = table.volumes.entry(self.name.clone()).or_default();
                volume.growth_error = growth_error;
                false // Nobody waits for it.
            });
            self.mounts.env.clock.sleep(GROWTH_INTERVAL).await;
        }
    }

    fn fail(&self, why: String) {
        tracing::warn!(
            volume = self.name,
            why,
            "a replicated volume is not mounted"
        );
        self.update(|volume| {
            *volume = Volume {
                failure: Some(why),
                ..Volume::default()
            }
        });
    }

    fn update(&self, change: impl FnOnce(&mut Volume)) {
        self.mounts
            .table
            .send_modify(|table| change(table.volumes.entry(self.name.clone()).or_default()));
    }
}
