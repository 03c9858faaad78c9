//! Cuts: places in all partitions at which each transaction is committed everywhere or nowhere.
//! `docs/internals/decisions/topics-on-a-standby.md` has the reasons.
//!
//! The coordinator numbers its commits, and a [`Cut`] is its state after one of them. The [`Point`]
//! of a partition lies before its first marker of a later commit. A transaction writes its records
//! before it is decided, so the points have all records of the commits in the cut.
//!
//! A standby copies beyond its last cut, and goes back to it for a forced failover. The former
//! primary goes back to the same place when it rejoins.

#[cfg(test)]
mod tests;

use crate::ErrorCode;
use crate::follow::OffsetsPage;
use crate::isolation::Serial;
use crate::offsets::Offsets;
use crate::partition::Partition;
use crate::transactions::ProducerEpoch;
use prost::Message;

/// The commits that a coordinator has decided up to one moment.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Cut {
    /// The coordinator, and the number of its last commit; zero before the first.
    #[prost(message, required, tag = "1")]
    pub last_commit: Serial,
    /// The numbers of the committed transactions that may lack markers, ascending.
    #[prost(uint64, repeated, tag = "2")]
    pub unfinished: Vec<u64>,
    /// None of the commits has a partition with a greater Raft group.
    #[prost(uint64, tag = "3")]
    pub last_group: u64,
}

/// What a partition learns with the marker of a commit.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Decision {
    /// The number of the commit.
    #[prost(uint64, tag = "1")]
    pub number: u64,
    /// The last commit of the cut that was read last. A new coordinator does not know it. Then that
    /// cut lacks points, and its reader asks for another one.
    #[prost(uint64, optional, tag = "2")]
    pub cut: Option<u64>,
}

/// A place between two batches, with what a partition needs to go back there.
#[derive(Clone, PartialEq, Message)]
pub struct Point {
    #[prost(int64, tag = "1")]
    pub start: i64,
    #[prost(int64, tag = "2")]
    pub end: i64,
    #[prost(message, repeated, tag = "3")]
    pub open: Vec<Unfinished>,
}

/// A transaction with records before a point, and no marker.
#[derive(Clone, Copy, PartialEq, Message)]
pub struct Unfinished {
    #[prost(message, required, tag = "1")]
    pub serial: Serial,
    #[prost(message, required, tag = "2")]
    pub producer: ProducerEpoch,
    #[prost(int64, tag = "3")]
    pub first_offset: i64,
    /// Whether its commit is in the cut.
    #[prost(bool, tag = "4")]
    pub is_committed: bool,
}

/// The point of the cut with this number.
#[derive(Clone, PartialEq, Message)]
struct Numbered {
    #[prost(uint64, tag = "1")]
    number: u64,
    #[prost(message, required, tag = "2")]
    point: Point,
}

/// What a partition knows of the commits of its own cluster.
#[derive(Clone, PartialEq, Message)]
pub struct Commits {
    /// The latest commit that has a marker here.
    #[prost(message, required, tag = "1")]
    last: Serial,
    /// Of a cut that `last` has passed, by the last commit of that cut.
    #[prost(message, optional, tag = "2")]
    passed: Option<Numbered>,
}

/// The time in which one site of a pair is the primary.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
pub struct SiteEpoch {
    #[prost(uint64, tag = "1")]
    pub pair: u64,
    #[prost(uint64, tag = "2")]
    pub epoch: u64,
}

/// A partition that is a copy, or was one until its site took over.
#[derive(Clone, PartialEq, Message)]
pub struct CopyState {
    /// When it was a copy.
    #[prost(message, required, tag = "1")]
    pub epoch: SiteEpoch,
    /// The end of the copied records. After a failover, the sites differ from here on.
    #[prost(message, required, tag = "2")]
    pub fork: Point,
    /// The last cut that the site has committed, and perhaps the next one. By the site's numbers.
    #[prost(message, repeated, tag = "3")]
    cuts: Vec<Numbered>,
    /// The offset after the last copied commit.
    #[prost(int64, tag = "4")]
    commits_end: i64,
    /// The first offsets of the open transactions that a failover commits.
    #[prost(int64, repeated, tag = "5")]
    committed: Vec<i64>,
    /// In the partition of the committed offsets: those of the cut `staged_number`.
    #[prost(message, repeated, tag = "6")]
    staged: Vec<OffsetsPage>,
    #[prost(uint64, tag = "7")]
    staged_number: u64,
}

/// A command of a standby for one of its partitions.
#[derive(Clone, PartialEq, Message)]
pub struct Command {
    #[prost(message, required, tag = "1")]
    pub epoch: SiteEpoch,
    /// The number of the last cut that the control group of the standby has committed.
    #[prost(uint64, tag = "2")]
    pub committed: u64,
    /// Absent: stores the staged offsets of a committed cut, and drops others.
    #[prost(oneof = "Step", tags = "10, 11, 12, 13")]
    pub step: Option<Step>,
}

#[derive(Clone, PartialEq, prost::Oneof)]
pub enum Step {
    #[prost(message, tag = "10")]
    Begin(BeginCopy),
    /// The point of the next cut. Without one, the last point counts for that cut, too.
    #[prost(message, tag = "11")]
    Prepare(Point),
    /// Committed offsets of the next cut.
    #[prost(message, tag = "12")]
    Stage(OffsetsPage),
    /// Goes back to the committed cut.
    #[prost(message, tag = "13")]
    Settle(()),
}

/// Makes a partition a copy, unless it is one in this epoch.
#[derive(Clone, PartialEq, Message)]
pub struct BeginCopy {
    /// Where the records of the primary begin to differ. An empty partition needs none.
    #[prost(message, optional, tag = "1")]
    pub fork: Option<Point>,
    /// Whether this place belongs to the committed cut. Not so during the first copy of a topic.
    #[prost(bool, tag = "2")]
    pub is_in_cut: bool,
}

impl Cut {
    pub fn to_bytes(&self) -> Vec<u8> {
        self.encode_to_vec()
    }

    pub fn from_bytes(bytes: &[u8]) -> Result<Cut, String> {
        Cut::decode(bytes).map_err(|error| error.to_string())
    }
}

impl Point {
    /// No record before this offset is in an open transaction.
    pub fn stable(&self) -> i64 {
        let firsts = self.open.iter().map(|open| open.first_offset);
        firsts
            .fold(self.end, i64::min)
            .max(self.start.min(self.end))
    }

    fn committed(&self) -> Vec<i64> {
        let committed = self.open.iter().filter(|open| open.is_committed);
        committed.map(|open| open.first_offset).collect()
    }
}

impl Partition {
    /// The point of a cut that was read before this state. None if the partition has passed it.
    pub fn point_at(&self, cut: &Cut) -> Option<Point> {
        let (Commits { last, passed }, wanted) = (&self.commits, cut.last_commit);
        let mut point = if *last <= wanted {
            self.point()
        } else {
            let passed = passed.as_ref()?;
            let is_it = (last.coordinator, passed.number) == (wanted.coordinator, wanted.number);
            is_it.then(|| passed.point.clone())?
        };
        for open in &mut point.open {
            open.is_committed |= open.serial.coordinator == wanted.coordinator
                && cut.unfinished.binary_search(&open.serial.number).is_ok();
        }
        Some(point)
    }

    /// Whether the former primary has committed the open transaction of this producer.
    pub fn has_copied_commit(&self, producer_id: i64) -> bool {
        let first = self.transactions.first_offset(producer_id);
        let both = self.copy.as_ref().zip(first);
        both.is_some_and(|(copy, first)| copy.committed.contains(&first))
    }

    /// The earliest point to which a failover may take this copy back. Retention, compaction and
    /// remote storage must not pass it.
    pub fn pinned(&self) -> Option<&Point> {
        let copy = self.copy.as_ref()?;
        let mut points = copy.cuts.iter().map(|cut| &cut.point);
        points.find(|point| point.end < copy.commits_end)
    }

    /// Applies a command. If it removes records, this state stays as it is: the owner saves the
    /// returned one, and cuts its files.
    ///
    /// `UnknownLeaderEpoch`: it is no copy in this epoch, and needs [`BeginCopy::fork`].
    /// `OffsetOutOfRange`: it cannot go back so far.
    pub fn apply_to_copy(
        &mut self,
        command: Command,
        offsets: &mut Offsets,
    ) -> Result<Option<Partition>, ErrorCode> {
        let Command {
            epoch,
            committed,
            step,
        } = command;
        if self.copy.as_ref().is_none_or(|copy| copy.epoch != epoch) {
            match step {
                Some(Step::Begin(begin)) => return self.begin_copy(epoch, &begin),
                _ => self.begin_copy(epoch, &BeginCopy::default())?,
            };
        }
        let copy = self.copy.get_or_insert_default();
        if copy.staged_number <= committed {
            for page in std::mem::take(&mut copy.staged) {
                offsets.replace(&page);
            }
        }
        let last = copy.cuts.iter().rfind(|cut| cut.number <= committed);
        let (last, number) = (last.cloned(), committed.saturating_add(1));
        match step {
            None => copy.staged.clear(),
            Some(Step::Begin(_)) => {}
            Some(Step::Stage(page)) => {
                copy.staged.push(page);
                copy.staged_number = number;
            }
            Some(Step::Prepare(point)) if point.end > self.end => {
                return Err(ErrorCode::OffsetOutOfRange);
            }
            Some(Step::Prepare(mut point)) => {
                copy.committed = point.committed();
                // The last point has moved up, and nothing before it is pinned any more.
                if let Some(last) = last.as_ref().filter(|last| last.point.end > point.end) {
                    point = last.point.clone();
                    for open in &mut point.open {
                        open.is_committed = copy.committed.contains(&open.first_offset);
                    }
                }
                copy.cuts = last
                    .into_iter()
                    .chain([Numbered { number, point }])
                    .collect();
            }
            Some(Step::Settle(())) => {
                copy.staged.clear();
                copy.cuts = Vec::from_iter(last.clone());
                copy.committed = last.map(|last| last.point.committed()).unwrap_or_default();
                return self.pinned().map(|point| self.rewound(point)).transpose();
            }
        }
        Ok(None)
    }

    /// Called before the marker of a commit of this cluster.
    pub(crate) fn note_commit(&mut self, coordinator: u64, decision: Decision) {
        let serial = |number| Serial {
            coordinator,
            number,
        };
        let last = self.commits.last;
        if last.coordinator < coordinator {
            self.commits.passed = None;
        }
        let is_passed = |cut: &u64| last <= serial(*cut) && *cut < decision.number;
        if let Some(number) = decision.cut.filter(is_passed) {
            let point = self.point();
            self.commits.passed = Some(Numbered { number, point });
        }
        self.commits.last = last.max(serial(decision.number));
    }

    /// Called before a copied commit. Other batches split no transaction, so a failover keeps them:
    /// points move up to here.
    pub(crate) fn note_copied_commit(&mut self) {
        let Some(mut copy) = self.copy.take() else {
            return;
        };
        for Numbered { point, .. } in &mut copy.cuts {
            if point.end >= copy.commits_end {
                *point = self.point_with(&point.committed());
            }
        }
        copy.commits_end = self.end + 1;
        self.copy = Some(copy);
    }

    /// Called after copied batches.
    pub(crate) fn note_fork(&mut self) {
        let fork = self.point_with(&[]);
        if let Some(copy) = &mut self.copy {
            copy.fork = fork;
        }
    }

    fn point(&self) -> Point {
        self.point_with(self.copy.as_ref().map_or(&[], |copy| &copy.committed))
    }

    fn point_with(&self, committed: &[i64]) -> Point {
        Point {
            start: self.start,
            end: self.end,
            open: self.transactions.unfinished(committed),
        }
    }

    fn begin_copy(
        &mut self,
        epoch: SiteEpoch,
        begin: &BeginCopy,
    ) -> Result<Option<Partition>, ErrorCode> {
        let mut rewound = match &begin.fork {
            None if self.end > 0 => return Err(ErrorCode::UnknownLeaderEpoch),
            Some(fork) if fork.end < self.end => {
                // The removal of these records is lost, too.
                if fork.start < self.start {
                    return Err(ErrorCode::OffsetOutOfRange);
                }
                Some(self.rewound(fork)?)
            }
            _ => None,
        };
        let partition = rewound.as_mut().unwrap_or(self);
        partition.transactions.disown();
        let point = partition.point();
        partition.copy = Some(CopyState {
            epoch,
            fork: point.clone(),
            cuts: Vec::from_iter(begin.is_in_cut.then_some(Numbered { number: 0, point })),
            ..CopyState::default()
        });
        Ok(rewound)
    }

    /// The state without the batches after `point`.
    fn rewound(&self, point: &Point) -> Result<Partition, ErrorCode> {
        let end = point.end;
        let firsts = point.open.iter().map(|open| open.first_offset);
        let stable = firsts.fold(end, i64::min).max(self.start);
        // Compaction has removed records in favour of later ones, and objects never change.
        if self.remote.end(self.start) > end || self.compaction.end > stable {
            return Err(ErrorCode::OffsetOutOfRange);
        }
        let mut partition = self.clone();
        (partition.end, partition.restored_end) = (end, end);
        partition.compacted_min = self.compacted_min.min(end);
        partition.epochs.retain(|start| start.offset < end);
        partition.begin_epoch(self.leader_epoch);
        // A producer with five later batches has the answers to all earlier ones.
        partition.producers.retain(|_, producer| {
            producer.batches.retain(|batch| batch.base_offset < end);
            !producer.batches.is_empty()
        });
        partition.transactions.rewind(point);
        partition.arrivals.truncate(end);
        partition.commits.passed = None;
        partition.note_fork();
        if let Some(copy) = &mut partition.copy {
            copy.commits_end = copy.commits_end.min(end);
        }
        Ok(partition)
    }
}
