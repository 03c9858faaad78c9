//! Faults that the nemesis can inject into the network.
//!
//! Blocks apply to an ordered pair of hosts, so they can be asymmetric. A *cut* lasts until it is
//! healed, a *clog* until a given time; a link is blocked by either. While a link is blocked,
//! packets are dropped and sent again: delivery resumes at most `rto_max` after the link is open
//! again, and a connection end that has received nothing for `give_up` fails.

use super::conn::HostId;
use super::core::{Core, Event};
use super::link::Link;
use super::trace::Note;
use super::{Network, known};
use rand::RngExt;
use std::time::Duration;

impl Network {
    /// Drops everything from `from` to `to` until healed. The other direction is unchanged.
    pub fn block(&self, from: &str, to: &str) {
        self.on_pair(from, to, Core::cut);
    }

    /// Heals the direction from `from` to `to`.
    pub fn unblock(&self, from: &str, to: &str) {
        self.on_pair(from, to, Core::heal);
    }

    pub fn isolate(&self, host: &str) {
        self.on_host(host, |core, host| core.each_pair_of(host, Core::cut));
    }

    /// Heals all links from and to `host`.
    pub fn rejoin(&self, host: &str) {
        self.on_host(host, |core, host| core.each_pair_of(host, Core::heal));
    }

    /// Cuts all links between hosts of different groups. Hosts without a group keep all their
    /// links.
    pub fn partition(&self, groups: &[&[&str]]) {
        self.shared.with(|core| {
            for (number, group) in groups.iter().enumerate() {
                let others = || {
                    groups
                        .iter()
                        .enumerate()
                        .filter(|(other, _)| *other != number)
                };
                for from in *group {
                    for to in others().flat_map(|(_, other)| other.iter()) {
                        let (from, to) = (known(core, from), known(core, to));
                        core.cut(from, to);
                    }
                }
            }
        });
    }

    /// Heals all cuts and clogs, and empties all connection tables. Slowness and loss remain; see
    /// [`Network::calm_all`].
    pub fn heal_all(&self) {
        self.shared.with(|core| {
            core.full_tables.clear();
            core.dropped_calls.clear();
            core.gray = Default::default();
            core.each_pair(Core::heal);
        });
    }

    /// Ends all slowness, and resets loss and bit flips to their configured shares.
    pub fn calm_all(&self) {
        self.shared.with(|core| {
            core.each_pair(|core, from, to| {
                let (loss, flips) = (core.config.loss, core.config.flip_chance);
                core.change_link(from, to, |link, _| {
                    link.extra_latency.1 = Duration::ZERO;
                    link.reduced_bytes_per_s.1 = Duration::ZERO;
                    link.loss = loss;
                    link.flip_chance = flips;
                });
            });
        });
    }

    /// Drops everything from `from` to `to` for `span`.
    pub fn clog(&self, from: &str, to: &str, span: Duration) {
        self.on_pair(from, to, |core, from, to| {
            let until = core.now() + span;
            core.clog(from, to, until);
        });
    }

    /// Clogs each of `hosts`, both ways, in a random order and for random times, all healed after
    /// `span` (FoundationDB's swizzle-clogging: links come back in another order than they failed).
    pub fn swizzle(&self, hosts: &[&str], span: Duration) {
        self.shared.with(|core| {
            for host in hosts {
                let host = known(core, host);
                core.swizzle_host(host, span);
            }
        });
    }

    /// Drops the connections that `from` opens to `to`, as a firewall does, until all is healed.
    /// Those that `to` opens still work. The open ones of both are reset.
    pub fn drop_calls(&self, from: &str, to: &str) {
        self.on_pair(from, to, |core, from, to| {
            core.dropped_calls.insert((from, to));
            core.reset_pair(from, to);
        });
    }

    /// Resets both ends of every connection between `a` and `b`; returns the number of connections.
    pub fn reset(&self, a: &str, b: &str) -> usize {
        self.on_pair(a, b, Core::reset_pair)
    }

    /// Adds `extra_latency` to the latency from `from` to `to` for `span`.
    pub fn slow(&self, from: &str, to: &str, extra_latency: Duration, span: Duration) {
        self.on_pair(from, to, |core, from, to| {
            core.change_link(from, to, |link, now| {
                link.extra_latency = (extra_latency, now + span)
            });
        });
    }

    /// Limits the bandwidth from `from` to `to` to `bytes_per_s` for `span`.
    pub fn squeeze(&self, from: &str, to: &str, bytes_per_s: u64, span: Duration) {
        self.on_pair(from, to, |core, from, to| {
            core.change_link(from, to, |link, now| {
                link.reduced_bytes_per_s = (bytes_per_s, now + span)
            });
        });
    }

    /// Sets the share of data segments from `from` to `to` in which a bit flips.
    pub fn set_flip_chance(&self, from: &str, to: &str, share: f64) {
        self.on_pair(from, to, |core, from, to| {
            core.change_link(from, to, |link, _| link.flip_chance = share);
        });
    }

    /// Fills the connection table of `host` until [`Network::empty_table`]: new connections are
    /// dropped, and each caller keeps only its oldest connection. Connections that `host` opens are
    /// not affected.
    pub fn fill_table(&self, host: &str) {
        self.on_host(host, Core::fill_table);
    }

    /// Lets `host` accept connections again.
    pub fn empty_table(&self, host: &str) {
        self.on_host(host, |core, host| core.full_tables.remove(&host));
    }

    /// Whether packets from `from` to `to` are dropped.
    pub fn is_blocked(&self, from: &str, to: &str) -> bool {
        self.on_pair(from, to, |core, from, to| core.blocked(from, to))
    }

    /// Whether `from` has power, but its connections to `address` are neither accepted nor refused.
    pub fn is_silent(&self, from: &str, address: &str) -> bool {
        self.on_host(from, |core, from| {
            let to = address.split(':').next().and_then(|name| core.host(name));
            core.is_up(from)
                && to.is_none_or(|to| core.drops_syn(from, to) || core.blocked(to, from))
        })
    }

    /// `host` loses power, without any packet to its peers. Call before the madsim node is killed.
    pub fn host_power_loss(&self, host: &str) {
        self.on_host(host, Core::host_power_loss);
    }

    /// The process on `host` ends (kill -9, or an exit with open sockets): its kernel closes the
    /// connections. Call before the madsim node is killed, and before the environment of the next
    /// process is created.
    pub fn host_killed(&self, host: &str) {
        self.process_killed(host, super::Owner::Main);
    }

    /// The same for one of several processes.
    pub fn process_killed(&self, host: &str, owner: super::Owner) {
        self.on_host(host, |core, host| core.process_killed(host, owner));
    }

    /// Resets this share of the connections to `host` at the moment it responds on them: the
    /// request has taken effect, and its sender cannot know.
    pub fn lose_responses(&self, host: &str, share: f64) {
        self.on_host(host, |core, host| {
            core.hosts[usize::from(host.0)].response_loss = share
        });
    }

    /// Delays this share of the segments from and to `host` by up to `delay_max`. Each holds up its
    /// own connection, while the others overtake it.
    pub fn delay_segments(&self, host: &str, share: f64, delay_max: Duration) {
        self.on_host(host, |core, host| {
            core.hosts[usize::from(host.0)].lateness = (share, delay_max)
        });
    }

    pub fn host_up(&self, host: &str) {
        self.on_host(host, Core::host_up);
    }
}

impl Core {
    /// Blocks one direction until healed.
    fn cut(&mut self, from: HostId, to: HostId) {
        self.block(from, to, None);
    }

    /// Blocks one direction until a given time.
    pub(super) fn clog(&mut self, from: HostId, to: HostId, until: Duration) {
        self.block(from, to, Some(until));
        self.schedule(until, Event::Unclog(from, to));
    }

    /// Blocks one direction. A host can always reach itself.
    fn block(&mut self, from: HostId, to: HostId, until: Option<Duration>) {
        let now = self.now();
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        let has_changed = !link.blocked(now);
        link.block(now, until);
        if has_changed {
            self.note(Note::Blocked(self.pair(from, to)));
        }
    }

    fn heal(&mut self, from: HostId, to: HostId) {
        let now = self.now();
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        let has_changed = link.blocked(now);
        link.heal();
        if has_changed {
            self.note(Note::Healed(self.pair(from, to)));
        }
    }

    /// Ends a clog, unless another one or a cut still blocks the link.
    pub(super) fn on_unclog(&mut self, from: HostId, to: HostId) {
        let now = self.now();
        let Some(link) = self.links.get_mut(&(from, to)) else {
            return;
        };
        let ended = !link.clogged_until.is_zero() && now >= link.clogged_until;
        if ended {
            link.clogged_until = Duration::ZERO;
        }
        if ended && !link.cut {
            self.note(Note::Healed(self.pair(from, to)));
        }
    }

    /// Clogs `host` from a random time in the first half of `span` to one in the second half.
    fn swizzle_host(&mut self, host: HostId, span: Duration) {
        let half = span / 2;
        let begin = self.now() + half.mul_f64(self.random.swizzle.random::<f64>());
        let end = self.now() + half + half.mul_f64(self.random.swizzle.random::<f64>());
        self.each_pair_of(host, |core, from, to| {
            core.schedule(begin, Event::Clog(from, to, end));
        });
    }

    /// Changes one direction, and reports it if its behaviour is different now.
    fn change_link(&mut self, from: HostId, to: HostId, change: impl FnOnce(&mut Link, Duration)) {
        let now = self.now();
        if let Some(link) = self.links.get_mut(&(from, to)) {
            let before = link.settings(now);
            change(link, now);
            if link.settings(now) != before {
                self.note(Note::Changed(self.pair(from, to)));
            }
        }
    }

    fn each_pair(&mut self, mut work: impl FnMut(&mut Core, HostId, HostId)) {
        let pairs: Vec<(HostId, HostId)> = self.links.keys().copied().collect();
        for (from, to) in pairs {
            work(self, from, to);
        }
    }

    /// Calls `work` for every ordered pair that contains `host`.
    fn each_pair_of(&mut self, host: HostId, mut work: impl FnMut(&mut Core, HostId, HostId)) {
        self.each_pair(|core, from, to| {
            if from == host || to == host {
                work(core, from, to);
            }
        });
    }
}
