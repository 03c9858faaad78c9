//! Virtual time of disk calls, including stalls and slowdowns.
//!
//! The shim charges the cost to the caller. The simulation thread accumulates it as debt, which the
//! storage I/O thread then sleeps; a simulated thread advances its own clock. Not simulated: queues
//! between callers (two nodes never share a disk) and read-ahead.

use crate::Rng;
use crate::fault::OpKind;

/// Cost ranges of a disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Costs {
    /// Cheapest call, nanoseconds.
    pub op_min_ns: u64,
    /// Cost of the most expensive call, nanoseconds.
    pub op_max_ns: u64,
    /// Per byte read or written, picoseconds.
    pub byte_ps: u64,
    /// Fastest sync, nanoseconds.
    pub sync_min_ns: u64,
    /// Slowest ordinary sync, nanoseconds.
    pub sync_max_ns: u64,
    /// Probability of a slow sync, in millionths.
    pub tail_ppm: u32,
    /// Longest slow sync, nanoseconds.
    pub tail_max_ns: u64,
}

impl Default for Costs {
    /// Between SATA and NVMe: calls 1-3 us, 500 MB/s, syncs 100-400 us, one in a hundred up to 8
    /// ms.
    fn default() -> Self {
        Self {
            op_min_ns: 1_000,
            op_max_ns: 3_000,
            byte_ps: 2_000,
            sync_min_ns: 100_000,
            sync_max_ns: 400_000,
            tail_ppm: 10_000,
            tail_max_ns: 8_000_000,
        }
    }
}

impl Costs {
    /// A disk whose calls take no time.
    pub fn free() -> Self {
        Self {
            op_min_ns: 0,
            op_max_ns: 0,
            byte_ps: 0,
            sync_min_ns: 0,
            sync_max_ns: 0,
            tail_ppm: 0,
            tail_max_ns: 0,
        }
    }

    /// Draws the cost of one call, nanoseconds.
    fn draw(&self, kind: OpKind, bytes: u64, rng: &mut Rng) -> u64 {
        let op =
            rng.between(self.op_min_ns, self.op_max_ns) + bytes.saturating_mul(self.byte_ps) / 1000;
        if kind != OpKind::Sync {
            return op;
        }
        let slow = rng.chance_ppm(self.tail_ppm);
        let max = if slow {
            self.tail_max_ns
        } else {
            self.sync_max_ns
        };
        op + rng.between(self.sync_min_ns, max)
    }
}

/// Which calls a stall blocks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stall {
    Everything,
    /// Only syncs: reads and writes still use the page cache.
    Syncs,
    /// All calls for paths that contain this text, as if those files were on another device.
    Files(&'static str),
}

/// The latency state of one disk.
#[derive(Debug)]
pub(crate) struct LatencyModel {
    pub(crate) costs: Costs,
    /// Until when syncs are blocked, virtual nanoseconds.
    sync_stall_ns: u64,
    /// Until when all calls are blocked, virtual nanoseconds.
    stall_ns: u64,
    /// A part of the paths whose calls are blocked, and until when.
    files_stall: (&'static str, u64),
    /// Factor by which calls are slower.
    factor: u64,
    /// Until when `factor` applies, virtual nanoseconds.
    slow_until_ns: u64,
    pub(crate) rng: Rng,
}

impl LatencyModel {
    /// A disk without stalls and with default costs.
    pub(crate) fn new(rng: Rng) -> Self {
        Self {
            costs: Costs::default(),
            sync_stall_ns: 0,
            stall_ns: 0,
            files_stall: ("", 0),
            factor: 1,
            slow_until_ns: 0,
            rng,
        }
    }

    /// Blocks calls until `until_ns`. An earlier time ends a stall.
    pub(crate) fn stall(&mut self, what: Stall, until_ns: u64) {
        match what {
            Stall::Everything => self.stall_ns = until_ns,
            Stall::Syncs => self.sync_stall_ns = until_ns,
            Stall::Files(part) => self.files_stall = (part, until_ns),
        }
    }

    /// Time for which a call for `path` is blocked before it starts, nanoseconds.
    pub(crate) fn wait_for_file(&self, path: &str, now_ns: u64) -> u64 {
        let (part, until_ns) = self.files_stall;
        if now_ns < until_ns && path.contains(part) {
            until_ns - now_ns
        } else {
            0
        }
    }

    /// Multiplies costs by `factor` until `until_ns`.
    pub(crate) fn slow_down(&mut self, factor: u64, until_ns: u64) {
        self.factor = factor.max(1);
        self.slow_until_ns = until_ns;
    }

    /// Duration of a call that starts at `now_ns`, nanoseconds.
    pub(crate) fn cost(&mut self, kind: OpKind, bytes: u64, now_ns: u64) -> u64 {
        let price = self.costs.draw(kind, bytes, &mut self.rng);
        let factor = if now_ns < self.slow_until_ns {
            self.factor
        } else {
            1
        };
        let sync_stall = if kind == OpKind::Sync {
            self.sync_stall_ns
        } else {
            0
        };
        let hang = self.stall_ns.max(sync_stall).saturating_sub(now_ns);
        hang.saturating_add(price.saturating_mul(factor))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stall_ends_at_its_deadline() {
        let mut pace = LatencyModel::new(Rng::new(0));
        pace.costs = Costs::free();
        pace.stall(Stall::Syncs, 1_000);
        assert_eq!(pace.cost(OpKind::Write, 10, 400), 0);
        assert_eq!(pace.cost(OpKind::Sync, 0, 400), 600);
        assert_eq!(pace.cost(OpKind::Sync, 0, 1_000), 0);
        pace.stall(Stall::Everything, 2_000);
        assert_eq!(pace.cost(OpKind::Metadata, 0, 1_500), 500);
    }

    #[test]
    fn a_stall_of_some_files_blocks_no_others() {
        let mut pace = LatencyModel::new(Rng::new(0));
        pace.stall(Stall::Files("/store/"), 1_000);
        assert_eq!(pace.wait_for_file("data/store/1", 400), 600);
        assert_eq!(pace.wait_for_file("data/store/1", 1_000), 0);
        assert_eq!(pace.wait_for_file("data/wal/1", 400), 0);
    }

    #[test]
    fn default_syncs_are_sometimes_slow() {
        let mut pace = LatencyModel::new(Rng::new(0));
        let costs: Vec<u64> = (0..10_000).map(|_| pace.cost(OpKind::Sync, 0, 0)).collect();
        let slow = costs.iter().filter(|c| **c > 403_000).count();
        assert!((50..150).contains(&slow), "{slow}");
        assert!(costs.iter().all(|c| (100_000..8_010_000).contains(c)));
    }
}
