//! The next step of automatic repair. Pure.
//!
//! ```text
//! record the reason ─▶ promote the spare ─▶ demote the failed voter ─▶ move its replicas ─▶ remove
//! ```
//!
//! The step follows from the members and the recorded repair alone, so each leader continues where
//! the last one ended. Until the demotion, a voter that returns keeps its vote. After it, it stays
//! a learner. No manager that responds is removed.

use base::types::NodeId;
use cluster_types::repair::{Repair, RepairChange, RepairState};
use state::MemberChange;
use topics::Partition;

/// What the leader knows about a member's contact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Contact {
    /// It responds, and has nearly all entries.
    CaughtUp,
    Behind,
    /// It does not respond, but not for long enough yet.
    Silent,
    /// It has not responded for long enough, but another manager reaches it, or cannot be asked.
    Unconfirmed,
    /// It has not responded for long enough, and no manager reaches it.
    Down,
}

/// The replicas of topics on a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Replicas {
    None,
    /// It has some, or may get some.
    Assigned,
    Moving,
    /// Only those of partitions that have no majority without it.
    Needed,
    /// A partition has no majority without it while other brokers do not respond.
    Stalled,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Member {
    pub(super) id: NodeId,
    pub(super) name: String,
    pub(super) peer: String,
    pub(super) is_voter: bool,
    /// A learner that becomes a voter by itself: it has joined with a token, or replaces a member.
    pub(super) is_joining: bool,
    /// The voter as which this learner has lost its disk.
    pub(super) replaces: Option<NodeId>,
    pub(super) contact: Contact,
}

/// Everything that a decision depends on.
#[derive(Clone, Debug)]
pub(super) struct Situation {
    pub(super) state: RepairState,
    pub(super) members: Vec<Member>,
    /// Those of the failed member of the repair in progress.
    pub(super) replicas: Replicas,
    /// Why an operator's work forbids repairs now.
    pub(super) hold: Option<&'static str>,
    pub(super) now_ms: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// With a reason, a repair is due and cannot go on.
    Wait(Option<String>),
    Record(RepairChange),
    Change(MemberChange),
    MoveReplicas(NodeId),
}

impl Replicas {
    /// The state of the partitions that `failed` holds; none if it has none, and gets none. While
    /// it `stays`, none of them moves. Those that need it hold back no others.
    pub(super) fn of<'a>(
        held: impl Iterator<Item = &'a Partition>,
        failed: NodeId,
        stays: bool,
        is_silent: impl Fn(NodeId) -> bool,
    ) -> Option<Replicas> {
        let (movable, needed): (Vec<&Partition>, Vec<&Partition>) =
            held.partition(|partition| partition.survives(|node| node == failed));
        let is_stalled =
            |partition: &&Partition| !partition.survives(|node| node == failed || is_silent(node));
        if movable.iter().any(is_stalled) {
            Some(Replicas::Stalled)
        } else if movable.is_empty() && !needed.is_empty() {
            Some(Replicas::Needed)
        } else if stays {
            Some(Replicas::Assigned)
        } else {
            (!movable.is_empty()).then_some(Replicas::Moving)
        }
    }
}

impl Contact {
    pub(super) fn responds(self) -> bool {
        matches!(self, Contact::CaughtUp | Contact::Behind)
    }
}

impl Situation {
    pub(super) fn decide(&self) -> Step {
        let Some(repair) = &self.state.current else {
            return self.start();
        };
        let spare = self.member(repair.spare);
        match (
            self.member(repair.failed),
            spare.filter(|spare| spare.is_voter),
        ) {
            (None, Some(_)) => complete(None),
            (Some(failed), Some(spare)) if failed.is_voter => self.demote(failed, spare),
            (Some(failed), Some(_)) => self.remove(failed),
            (Some(failed), None) if failed.is_voter => self.promote(repair, failed),
            (_, None) => cancel("it is no longer a voter"),
        }
    }

    /// Panics if `step` exceeds the disruption budget of `docs/operate/repair.md`.
    pub(super) fn check_budget(&self, step: &Step) {
        let member = |id| self.member(id).expect("a step is about a member");
        match *step {
            Step::Change(MemberChange::Promote { id }) => {
                assert_eq!((member(id).contact, self.hold), (Contact::CaughtUp, None));
                assert!(has_majority(self.voters()));
            }
            Step::Change(MemberChange::Demote { id }) => {
                let repair = self.state.current.as_ref().expect("a repair runs");
                let has_both = member(repair.failed).is_voter && member(repair.spare).is_voter;
                assert!(has_both, "the cluster would have fewer voters than before");
                assert!(has_majority(self.voters().filter(|voter| voter.id != id)));
            }
            Step::Change(MemberChange::Remove { id }) => {
                assert!(!member(id).is_voter && self.hold.is_none());
                assert_eq!(
                    member(id).contact,
                    Contact::Down,
                    "it may still be reachable"
                );
                assert_eq!(
                    self.replicas,
                    Replicas::None,
                    "removing it would lose records"
                );
            }
            _ => {}
        }
    }

    fn start(&self) -> Step {
        let Some(settings) = &self.state.settings else {
            return Step::Wait(None);
        };
        let voter = |contact| self.voters().find(|voter| voter.contact == contact);
        let Some(failed) = voter(Contact::Down).or_else(|| voter(Contact::Unconfirmed)) else {
            return Step::Wait(None);
        };
        if let Some(reason) = self.obstacle(failed) {
            return blocked(failed, &reason);
        }
        if self.state.is_paused(self.now_ms) {
            return blocked(failed, "the cooldown after the last repair has not elapsed");
        }
        let mut spares = settings.spares.iter().filter_map(|id| self.member(*id));
        match spares.find(|spare| !spare.is_voter && spare.contact == Contact::CaughtUp) {
            None => blocked(failed, "no spare is reachable and caught up"),
            Some(spare) => Step::Record(RepairChange::Start(Repair {
                failed: failed.id,
                failed_name: failed.name.clone(),
                spare: spare.id,
                spare_name: spare.name.clone(),
            })),
        }
    }

    fn promote(&self, repair: &Repair, failed: &Member) -> Step {
        let settings = self.state.settings.as_ref();
        let is_listed = settings.is_some_and(|settings| settings.spares.contains(&repair.spare));
        let Some(spare) = self.member(repair.spare).filter(|_| is_listed) else {
            return cancel("an operator has withdrawn the spare");
        };
        if failed.contact.responds() {
            return cancel("it responds again");
        }
        if matches!(spare.contact, Contact::Unconfirmed | Contact::Down) {
            return cancel("the spare does not respond");
        }
        // A new leader waits for the whole time again.
        if failed.contact == Contact::Silent {
            return Step::Wait(None);
        }
        match self.obstacle(failed) {
            Some(reason) => blocked(failed, &reason),
            None if spare.contact == Contact::CaughtUp => {
                Step::Change(MemberChange::Promote { id: spare.id })
            }
            None => blocked(failed, "the spare has not caught up"),
        }
    }

    /// Both are voters, and the quorum is larger than it was. Nothing holds this step back.
    fn demote(&self, failed: &Member, spare: &Member) -> Step {
        let leaving = if failed.contact.responds() {
            [spare, failed]
        } else {
            [failed, spare]
        };
        let may_leave = |member: &&Member| {
            let rest = self.voters().filter(|other| other.id != member.id);
            has_majority(rest) && self.successor(member).is_none()
        };
        match leaving.into_iter().find(may_leave) {
            Some(member) => Step::Change(MemberChange::Demote { id: member.id }),
            None => blocked(failed, "too few voters have caught up"),
        }
    }

    /// The spare has the vote.
    fn remove(&self, failed: &Member) -> Step {
        if failed.contact.responds() {
            return complete(Some("it responds again"));
        }
        if self.state.settings.is_none() {
            return complete(Some("automatic repair was turned off"));
        }
        match failed.contact {
            Contact::Down => {}
            Contact::Unconfirmed => return blocked(failed, UNCONFIRMED),
            _ => return Step::Wait(None),
        }
        if let Some(reason) = self.hold {
            return blocked(failed, reason);
        }
        let is_next_due = self.voters().any(|voter| voter.contact == Contact::Down);
        match self.replicas {
            Replicas::None => Step::Change(MemberChange::Remove { id: failed.id }),
            Replicas::Needed => complete(Some(&format!(
                "start it, or run `seaworthy cluster members remove {}`; it keeps some \
                 partition replicas, because removing them would lose records",
                failed.name
            ))),
            Replicas::Assigned => Step::MoveReplicas(failed.id),
            Replicas::Moving | Replicas::Stalled if is_next_due => {
                complete(Some("its replicas have not moved yet"))
            }
            Replicas::Stalled => blocked(failed, "another broker of its topics does not respond"),
            Replicas::Moving => blocked(failed, "its partition replicas are still moving"),
        }
    }

    /// Why no spare may become a voter in the place of `failed` now.
    fn obstacle(&self, failed: &Member) -> Option<String> {
        let is_coming = |member: &Member| member.is_joining && member.contact.responds();
        if failed.contact != Contact::Down {
            Some(UNCONFIRMED.to_owned())
        } else if let Some(hold) = self.hold {
            Some(hold.to_owned())
        } else if self.members.iter().any(is_coming) {
            Some("another manager is about to become a voter".to_owned())
        } else if let Some(Member { id, .. }) = self.successor(failed) {
            // It may only be restarting, and may have records of topics.
            Some(format!(
                "it returned with an empty disk as member {id}, which does not respond; start \
                 it, or run `seaworthy cluster members remove {id}`"
            ))
        } else if !has_majority(self.voters()) {
            // With a majority and a spare that has caught up, the larger quorum is met, too.
            Some("too few voters have caught up".to_owned())
        } else {
            None
        }
    }

    /// The learner that replaces `voter`. While there is one, the voter cannot be demoted.
    fn successor(&self, voter: &Member) -> Option<&Member> {
        let mut members = self.members.iter();
        members.find(|member| member.replaces == Some(voter.id))
    }

    fn member(&self, id: NodeId) -> Option<&Member> {
        self.members.iter().find(|member| member.id == id)
    }

    fn voters(&self) -> impl Iterator<Item = &Member> + Clone {
        self.members.iter().filter(|member| member.is_voter)
    }
}

const UNCONFIRMED: &str = "the leader cannot reach it, but other managers may";

/// Whether a majority of `voters` can commit now.
pub(super) fn has_majority<'a>(voters: impl Iterator<Item = &'a Member> + Clone) -> bool {
    let all = voters.clone().count();
    let ready = voters.filter(|voter| voter.contact == Contact::CaughtUp);
    ready.count() * 2 > all
}

fn blocked(failed: &Member, reason: &str) -> Step {
    Step::Wait(Some(waits(&failed.name, reason)))
}

/// The text of the event `repair.blocked`.
pub(super) fn waits(failed: &str, reason: &str) -> String {
    format!("the repair of manager {failed} is waiting: {reason}")
}

fn cancel(reason: &str) -> Step {
    Step::Record(RepairChange::Cancel(reason.to_owned()))
}

fn complete(kept: Option<&str>) -> Step {
    let kept = kept.map(str::to_owned);
    Step::Record(RepairChange::Complete { kept })
}
