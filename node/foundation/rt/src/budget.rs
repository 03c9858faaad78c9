//! What callers may use of a node: one budget of memory, and turns on the executor.
//!
//! Each owner, such as an API key, has an [`Account`]. Whatever the owner makes the node hold is
//! covered by a [`Reservation`] until it is freed.
//!
//! **An owner may hold as much as stays free.** So one owner gets at most half, two get a third
//! each, and a newcomer always finds room (the dynamic threshold of Choudhury and Hahne, 1998).
//! There are two exceptions:
//!
//! - A request or an answer of at most [`SMALL_BYTES`] never waits. The number of connections and
//!   calls bounds their sum, and heartbeats and small writes go on under any load.
//! - One reservation at a time may be larger than any share, so that every legal request can be
//!   served.
//!
//! Each [`Purpose`] has a fixed part of the budget. A request takes them in their order, so no two
//! requests can wait for each other.

use crate::{Clock, Instant};
use base::sync::lock;
use std::collections::BTreeMap;
use std::fmt;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};
use std::sync::{Arc, Mutex, Weak};
use std::task::ready;
use std::time::Duration;
use tokio::sync::Notify;

/// Requests and answers up to this size never wait, bytes.
pub const SMALL_BYTES: usize = 16 << 10;
/// The budget of a node whose memory is not known, bytes.
pub const DEFAULT_BYTES: usize = 1 << 30;

/// After an owner has kept the executor busy for this long, the tasks of all others run first.
const TURN: Duration = Duration::from_millis(4);
/// Shorter polls do not count for a turn: the number of connections bounds their sum.
const SHORT_POLL: Duration = Duration::from_micros(150);

/// What memory is needed for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "lowercase")]
pub enum Purpose {
    /// Calls and watches, of which one connection can have many.
    Calls,
    /// Requests, from their first byte until they are answered, with their decoded items.
    Requests,
    /// Results of reads, and answers until the client has taken them.
    Answers,
}

impl Purpose {
    pub const ALL: [Purpose; 3] = [Purpose::Calls, Purpose::Requests, Purpose::Answers];

    fn part_of(self, bytes: usize) -> usize {
        match self {
            Purpose::Calls | Purpose::Requests => bytes / 4,
            Purpose::Answers => bytes / 2,
        }
    }
}

/// The state of one part of the budget.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Usage {
    pub size_bytes: usize,
    pub used_bytes: usize,
    /// Reservations that did not get their memory at once.
    pub shortages: u64,
}

/// There was no memory before the deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the caller has used up its share of this manager's memory")]
pub struct Exhausted;

impl From<Exhausted> for base::error::Error {
    fn from(exhausted: Exhausted) -> Self {
        let error = Self::new(base::error::Code::Overloaded, exhausted.to_string());
        error.hint("retry later, and read the pending responses; see `limits.memory_bytes`")
    }
}

/// The budget of a node. Clones share it.
#[derive(Clone)]
pub struct Budget(Arc<Shared>);

struct Shared {
    clock: Clock,
    /// In the order of [`Purpose::ALL`].
    parts: [Part; 3],
    accounts: Mutex<BTreeMap<String, Weak<Owner>>>,
}

struct Part {
    size: usize,
    used: Mutex<Amount>,
    freed: Notify,
    shortages: AtomicU64,
}

/// Bytes, of a reservation or of all.
#[derive(Clone, Copy, Default)]
struct Amount {
    within: usize,
    /// What the one oversized reservation has beyond its share. It takes nothing from others.
    beyond: usize,
}

impl Budget {
    pub fn new(clock: &Clock, bytes: usize) -> Self {
        let part = |purpose: Purpose| Part {
            size: purpose.part_of(bytes),
            used: Mutex::default(),
            freed: Notify::new(),
            shortages: AtomicU64::new(0),
        };
        Budget(Arc::new(Shared {
            clock: clock.clone(),
            parts: Purpose::ALL.map(part),
            accounts: Mutex::default(),
        }))
    }

    /// The account of the owner with this name. It exists while somebody uses it.
    pub fn account(&self, name: &str) -> Account {
        let mut accounts = lock(&self.0.accounts);
        if let Some(owner) = accounts.get(name).and_then(Weak::upgrade) {
            return Account(owner);
        }
        let owner = Arc::new(Owner {
            name: name.to_owned(),
            budget: self.clone(),
            held: Default::default(),
            queues: Default::default(),
            turn: Turn::default(),
        });
        accounts.insert(name.to_owned(), Arc::downgrade(&owner));
        Account(owner)
    }

    pub fn usage(&self, purpose: Purpose) -> Usage {
        let part = &self.0.parts[purpose as usize];
        let used = *lock(&part.used);
        Usage {
            size_bytes: part.size,
            used_bytes: used.within + used.beyond,
            shortages: part.shortages.load(Relaxed),
        }
    }

    pub(crate) fn clock(&self) -> &Clock {
        &self.0.clock
    }
}

impl fmt::Debug for Budget {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("Budget")
    }
}

/// What one owner uses. Clones share it.
#[derive(Clone)]
pub struct Account(Arc<Owner>);

struct Owner {
    name: String,
    budget: Budget,
    /// Bytes within its share, by purpose. Changed only under the lock of that part.
    held: [AtomicUsize; 3],
    /// Its reservations wait in the order of their arrival, by purpose.
    queues: [tokio::sync::Mutex<()>; 3],
    turn: Turn,
}

impl Drop for Owner {
    fn drop(&mut self) {
        let mut accounts = lock(&self.budget.0.accounts);
        // Another account may have got the name meanwhile.
        let entry = accounts.get(&self.name);
        if entry.is_some_and(|owner| owner.strong_count() == 0) {
            accounts.remove(&self.name);
        }
    }
}

impl Account {
    pub fn name(&self) -> &str {
        &self.0.name
    }

    /// A reservation without any bytes.
    pub fn reservation(&self, purpose: Purpose) -> Reservation {
        Reservation(Arc::new(Held {
            owner: Arc::clone(&self.0),
            purpose,
            within: AtomicUsize::new(0),
            beyond: AtomicUsize::new(0),
            refused: AtomicUsize::new(0),
        }))
    }

    /// Reserves `bytes` if that is possible now.
    pub fn try_reserve(&self, purpose: Purpose, bytes: usize) -> Result<Reservation, Exhausted> {
        let reservation = self.reservation(purpose);
        reservation.try_resize(bytes).map(|()| reservation)
    }
}

/// Runs `work` within the turns of its owner, which `account` names before each poll. So a caller
/// with many expensive requests delays the others by one of them at a time, and not by all.
pub async fn run_fairly<T>(account: impl Fn() -> Account, work: impl Future<Output = T>) -> T {
    let mut work = pin!(work);
    let mut waiting = None;
    poll_fn(|context| {
        let Account(owner) = account();
        if waiting.is_none() && owner.turn.is_over() {
            let owner = Arc::clone(&owner);
            waiting = Some(Box::pin(async move { owner.turn.next().await }));
        }
        if let Some(next) = &mut waiting {
            ready!(next.as_mut().poll(context));
            waiting = None;
        }
        let clock = owner.budget.clock();
        let began = clock.now();
        let polled = work.as_mut().poll(context);
        owner.turn.spend(clock.now().since(began));
        polled
    })
    .await
}

#[derive(Default)]
struct Turn {
    spent_us: AtomicU64,
    /// Whether a task is yielding to the executor, and will then begin the next turn.
    is_ending: AtomicBool,
    begun: Notify,
}

impl Turn {
    fn spend(&self, took: Duration) {
        if took >= SHORT_POLL {
            let micros = took.min(TURN).as_micros() as u64;
            self.spent_us.fetch_add(micros, Relaxed);
        }
    }

    fn is_over(&self) -> bool {
        u128::from(self.spent_us.load(Relaxed)) >= TURN.as_micros()
    }

    /// Waits for the next turn. Tasks get it in the order in which they began to wait.
    async fn next(&self) {
        loop {
            let begun = self.begun.notified();
            if !self.is_over() {
                return;
            }
            if !self.is_ending.swap(true, Relaxed) {
                let _begins = BeginTurn(self);
                return tokio::task::yield_now().await;
            }
            begun.await;
        }
    }
}

/// Begins the next turn when it is dropped, also if its task is cancelled.
struct BeginTurn<'t>(&'t Turn);

impl Drop for BeginTurn<'_> {
    fn drop(&mut self) {
        self.0.spent_us.store(0, Relaxed);
        self.0.is_ending.store(false, Relaxed);
        self.0.begun.notify_waiters();
    }
}

/// Memory of an owner. Clones share it, and the last one frees it.
#[derive(Clone)]
pub struct Reservation(Arc<Held>);

struct Held {
    owner: Arc<Owner>,
    purpose: Purpose,
    /// As in [`Amount`]. Changed only under the lock of the part.
    within: AtomicUsize,
    beyond: AtomicUsize,
    /// The size that was refused last; zero once a size was granted.
    refused: AtomicUsize,
}

impl Reservation {
    pub fn bytes(&self) -> usize {
        self.0.within.load(Relaxed) + self.0.beyond.load(Relaxed)
    }

    /// Changes the size to `bytes`, and waits for that until `deadline`. Keeps its size if it
    /// fails or is cancelled.
    pub async fn resize(&self, bytes: usize, deadline: Instant) -> Result<(), Exhausted> {
        if self.try_resize(bytes).is_ok() {
            return Ok(());
        }
        let (held, clock) = (&*self.0, self.0.owner.budget.clock());
        let waiting = async {
            let _first = held.owner.queues[held.purpose as usize].lock().await;
            loop {
                let freed = held.part().freed.notified();
                if held.change(bytes, Grant::IfFair) {
                    return;
                }
                freed.await;
            }
        };
        let waited = clock.timeout(deadline.since(clock.now()), waiting).await;
        waited.map_err(|_| Exhausted)
    }

    /// Changes the size to `bytes` if that is possible now, and no other reservation of the owner
    /// waits.
    pub fn try_resize(&self, bytes: usize) -> Result<(), Exhausted> {
        let held = &*self.0;
        let is_small = bytes <= SMALL_BYTES && held.purpose != Purpose::Calls;
        let is_granted = if is_small || bytes <= self.bytes() {
            held.change(bytes, Grant::Always)
        } else {
            let first = held.owner.queues[held.purpose as usize].try_lock();
            first.is_ok() && held.change(bytes, Grant::IfFair)
        };
        if is_granted {
            return Ok(());
        }
        held.refused.store(bytes, Relaxed);
        held.part().shortages.fetch_add(1, Relaxed);
        Err(Exhausted)
    }

    /// Changes the size to `bytes` whatever the owner holds: for memory that is in use already, and
    /// cannot be given up. The owner's next reservations wait for it.
    pub fn force(&self, bytes: usize) {
        self.0.change(bytes, Grant::Always);
    }

    /// Changes an estimate to the real size. That fails only if the estimate was far too low.
    pub fn settle(&self, bytes: usize) -> Result<(), Exhausted> {
        if bytes > self.bytes().saturating_mul(2) {
            return self.try_resize(bytes);
        }
        self.force(bytes);
        Ok(())
    }

    /// The size that was refused last, unless one was granted since.
    pub fn refused(&self) -> Option<usize> {
        Some(self.0.refused.load(Relaxed)).filter(|bytes| *bytes > 0)
    }

    /// Moves all bytes to a new reservation.
    pub fn take(&self) -> Reservation {
        let held = &*self.0;
        let taken = Account(Arc::clone(&held.owner)).reservation(held.purpose);
        let _used = lock(&held.part().used);
        taken.0.within.store(held.within.swap(0, Relaxed), Relaxed);
        taken.0.beyond.store(held.beyond.swap(0, Relaxed), Relaxed);
        taken
    }

    /// `bytes`, which keep this reservation until they and all slices of them are dropped.
    pub fn attach(self, bytes: impl AsRef<[u8]> + Send + 'static) -> bytes::Bytes {
        struct Covered<T> {
            bytes: T,
            _memory: Reservation,
        }
        impl<T: AsRef<[u8]>> AsRef<[u8]> for Covered<T> {
            fn as_ref(&self) -> &[u8] {
                self.bytes.as_ref()
            }
        }
        let _memory = self;
        bytes::Bytes::from_owner(Covered { bytes, _memory })
    }
}

impl fmt::Debug for Reservation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "Reservation({})", self.bytes())
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Grant {
    Always,
    IfFair,
}

impl Held {
    fn part(&self) -> &Part {
        &self.owner.budget.0.parts[self.purpose as usize]
    }

    /// Sets the size. Returns whether it has.
    fn change(&self, bytes: usize, grant: Grant) -> bool {
        let (part, held) = (self.part(), &self.owner.held[self.purpose as usize]);
        let mut used = lock(&part.used);
        let (within, beyond) = (self.within.load(Relaxed), self.beyond.load(Relaxed));
        // Both without this reservation.
        let free = part.size.saturating_sub(used.within - within);
        let others = held.load(Relaxed) - within;
        let share = free.saturating_sub(others) / 2;
        let new_within = if grant == Grant::Always && beyond > 0 {
            within.min(bytes)
        } else if grant == Grant::Always || bytes <= share {
            bytes
        } else {
            // Would it fit after the owner has freed everything else?
            let is_oversized = bytes > (free + others) / 2 && self.purpose != Purpose::Calls;
            if !is_oversized || used.beyond > beyond {
                return false;
            }
            share
        };
        used.within = used.within - within + new_within;
        used.beyond = used.beyond - beyond + (bytes - new_within);
        held.store(others + new_within, Relaxed);
        self.within.store(new_within, Relaxed);
        self.beyond.store(bytes - new_within, Relaxed);
        self.refused.store(0, Relaxed);
        drop(used);
        if bytes < within + beyond {
            part.freed.notify_waiters();
        }
        true
    }
}

impl Drop for Held {
    fn drop(&mut self) {
        if *self.within.get_mut() + *self.beyond.get_mut() > 0 {
            self.change(0, Grant::Always);
        }
    }
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "`tokio::test` builds a runtime")]
mod tests {
    use super::*;
    use crate::TaskGroup;

    const MIB: usize = 1 << 20;

    /// A budget with 64 MiB for answers.
    fn budget() -> Budget {
        Budget::new(&crate::real::env("test").unwrap().clock, 128 * MIB)
    }

    /// Reserves one MiB after another until that fails.
    fn fill(account: &Account) -> Vec<Reservation> {
        std::iter::from_fn(|| account.try_reserve(Purpose::Answers, MIB).ok()).collect()
    }

    #[test]
    fn an_owner_holds_as_much_as_stays_free() {
        let budget = budget();
        let held = ["a", "b", "c"].map(|name| fill(&budget.account(name)));
        assert_eq!(held.each_ref().map(Vec::len), [32, 16, 8]);
        let first = budget.account("a");
        assert!(first.try_reserve(Purpose::Answers, SMALL_BYTES).is_ok());
        assert!(first.try_reserve(Purpose::Requests, MIB).is_ok());
        drop((held, first));
        assert_eq!(budget.usage(Purpose::Answers).used_bytes, 0);
        assert!(lock(&budget.0.accounts).is_empty());
    }

    #[test]
    fn one_reservation_at_a_time_exceeds_its_share_and_leaves_room_for_others() {
        let budget = budget();
        let huge = |name| budget.account(name).try_reserve(Purpose::Answers, 99 * MIB);
        let first = huge("a").unwrap();
        assert!(huge("a").is_err() && huge("b").is_err());
        assert_eq!(fill(&budget.account("b")).len(), 16);
        let moved = first.take();
        drop(first);
        assert_eq!(budget.usage(Purpose::Answers).used_bytes, 99 * MIB);
        moved.force(MIB);
        assert!(huge("b").is_ok());
    }

    #[tokio::test]
    async fn a_reservation_waits_for_memory_and_later_ones_do_not_pass_it() {
        let budget = budget();
        let (account, clock) = (budget.account("a"), budget.clock());
        let mut held = fill(&account);
        let large = account.reservation(Purpose::Answers);
        assert_eq!(large.resize(8 * MIB, clock.now()).await, Err(Exhausted));
        assert_eq!(large.refused(), Some(8 * MIB));
        let waiting = large.resize(8 * MIB, clock.now().plus(Duration::from_secs(60)));
        let freeing = async {
            held.truncate(28);
            assert!(account.try_reserve(Purpose::Answers, MIB).is_err());
            held.truncate(24);
        };
        assert_eq!(futures::join!(waiting, freeing).0, Ok(()));
    }

    #[tokio::test]
    async fn expensive_tasks_of_one_owner_take_turns_with_all_others() {
        let (budget, tasks) = (budget(), TaskGroup::default());
        let order = Arc::new(Mutex::new(Vec::new()));
        for (number, name) in ["a", "a", "a", "a", "b"].into_iter().enumerate() {
            let (account, order) = (budget.account(name), Arc::clone(&order));
            let work = async move {
                std::thread::sleep(TURN);
                lock(&order).push(number);
            };
            tasks.spawn_unfinished(run_fairly(move || account.clone(), work));
        }
        tasks.finish().await;
        assert_eq!(*lock(&order), [0, 4, 1, 2, 3]);
    }
}
