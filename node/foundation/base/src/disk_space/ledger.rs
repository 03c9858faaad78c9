//! Divides the free space of a disk among stacks.
//!
//! Most of the space is *common*: whoever writes first gets it, as on any disk. The last part
//! ([`Reserves::divided_bytes`]) is divided, and each stack has a *portion* of it. A stack that
//! grows without end uses up the common space and then its portion. The others still have theirs,
//! however large they are, and so keep working while its owner cleans up.
//!
//! A portion is refilled by what its stack deletes, and as soon as there is common space again.

use super::Reserves;
use std::collections::BTreeMap;

/// A portion is at most this fraction of the divided space. Volumes, records, keys and container
/// files each have a ledger, and a stack that exhausts all of them must still leave half.
const PORTIONS_MIN: u64 = 8;

/// Something that takes space on the disk.
#[derive(Clone, Debug, Default)]
pub struct Holding {
    /// The name of its stack. Objects outside of stacks share the empty name.
    pub stack: String,
    pub bytes: u64,
    /// Space that its user was promised in addition, and has not written yet.
    pub unwritten_bytes: u64,
    /// Whether its size changes for a reason other than its stack's writes, as during a rebuild.
    pub is_exempt: bool,
}

impl Holding {
    fn total(&self) -> i64 {
        signed(self.bytes.saturating_add(self.unwritten_bytes))
    }
}

#[derive(Clone, Copy, Default)]
struct Account {
    /// What is left of the portion. Negative if the stack has taken more.
    portion: i64,
    bytes: u64,
    unwritten_bytes: u64,
}

/// `K` identifies a [`Holding`]. The ledger is only in memory: after a restart, what is left is
/// divided anew, except among the stacks in [`Ledger::with_debts`].
pub struct Ledger<K> {
    /// None before the first update.
    holdings: Option<BTreeMap<K, Holding>>,
    accounts: BTreeMap<String, Account>,
    /// Free space above the reserve, without what is promised.
    spare: u64,
    common: u64,
    /// The portion of a stack that holds nothing yet.
    first_portion: u64,
    /// How far a stack may exceed its portion before [`Ledger::is_overdrawn`].
    tolerance: u64,
}

impl<K> Default for Ledger<K> {
    /// Limits nobody until the first update.
    fn default() -> Self {
        Ledger {
            holdings: None,
            accounts: BTreeMap::new(),
            spare: u64::MAX,
            common: u64::MAX,
            first_portion: 0,
            tolerance: 0,
        }
    }
}

impl<K: Ord> Ledger<K> {
    /// Continues with the [`Ledger::debts`] of an earlier process.
    pub fn with_debts(debts: &BTreeMap<String, u64>) -> Self {
        let accounts = debts.iter().map(|(stack, bytes)| {
            let account = Account {
                portion: -signed(*bytes),
                ..Account::default()
            };
            (stack.clone(), account)
        });
        Ledger {
            accounts: accounts.collect(),
            common: 0,
            ..Ledger::default()
        }
    }

    /// By how much stacks have exceeded their portions, bytes.
    pub fn debts(&self) -> BTreeMap<String, u64> {
        let debtors = self.accounts.iter().filter(|(_, it)| it.portion < 0);
        let debts = debtors.map(|(stack, it)| (stack.clone(), it.portion.unsigned_abs()));
        debts.collect()
    }

    /// Records a measurement of the disk and of everything on it that this ledger covers.
    pub fn update(
        &mut self,
        reserves: Reserves,
        disk_bytes: u64,
        free_bytes: u64,
        holdings: BTreeMap<K, Holding>,
    ) {
        let mut accounts = self.charge(&holdings);
        self.holdings = Some(holdings);

        // What a stack was promised beyond its portion must not reduce the space of the others.
        let promised = accounts.values().map(|account| {
            let excess = account.portion.min(0).unsigned_abs();
            account.unwritten_bytes.saturating_sub(excess)
        });
        let reserved = promised.fold(reserves.stack_data(disk_bytes), u64::saturating_add);
        let divided = reserves.divided_bytes(disk_bytes);
        self.spare = free_bytes.saturating_sub(reserved);
        self.common = self.spare.saturating_sub(divided);

        let portion_max = divided / PORTIONS_MIN.max(accounts.len() as u64 + 1);
        self.first_portion = portion_max.min(self.spare / 2);
        self.tolerance = match self.spare {
            0 => reserves.low_bytes / 2,
            _ => portion_max.max(reserves.low_bytes / 2),
        };
        for (stack, account) in &mut accounts {
            if !self.accounts.contains_key(stack) {
                account.portion += signed(self.first_portion);
            }
            let refilled = account.portion.saturating_add(signed(self.common));
            account.portion = refilled.min(signed(portion_max));
        }
        self.accounts = accounts;
    }

    /// How much more `stack` may write, bytes.
    pub fn available(&self, stack: &str) -> u64 {
        self.allowance(stack).min(self.spare)
    }

    /// As [`Ledger::available`], but regardless of whether the disk still has that space.
    pub fn allowance(&self, stack: &str) -> u64 {
        let portion = match self.accounts.get(stack) {
            Some(account) => account.portion,
            None => signed(self.first_portion),
        };
        self.common.saturating_add_signed(portion)
    }

    /// Free space for all stacks together, bytes.
    pub fn spare(&self) -> u64 {
        self.spare
    }

    /// Whether only the portions are left.
    pub fn is_tight(&self) -> bool {
        self.common == 0
    }

    /// Whether `stack` has written far more than it was allowed to.
    pub fn is_overdrawn(&self, stack: &str) -> bool {
        self.accounts.get(stack).is_some_and(|account| {
            let excess = account.portion.min(0).unsigned_abs();
            let written = excess.saturating_sub(account.unwritten_bytes);
            self.is_tight() && written > self.tolerance
        })
    }

    /// Whether `stack` has written more than it was allowed to.
    pub fn is_in_debt(&self, stack: &str) -> bool {
        let account = self.accounts.get(stack);
        self.is_tight() && account.is_some_and(|account| account.portion < 0)
    }

    /// What `stack` holds, including what it has not written yet, bytes.
    pub fn held(&self, stack: &str) -> u64 {
        let account = self.accounts.get(stack);
        account.map_or(0, |account| account.bytes + account.unwritten_bytes)
    }

    /// The stacks that have a holding.
    pub fn stacks(&self) -> impl Iterator<Item = &str> {
        self.accounts.keys().map(String::as_str)
    }

    /// The accounts for `holdings`, with the growth since the last update deducted.
    fn charge(&self, holdings: &BTreeMap<K, Holding>) -> BTreeMap<String, Account> {
        let mut accounts = BTreeMap::<String, Account>::new();
        for holding in holdings.values() {
            let account = accounts.entry(holding.stack.clone()).or_default();
            account.portion = self.accounts.get(&holding.stack).map_or(0, |it| it.portion);
            account.bytes += holding.bytes;
            account.unwritten_bytes += holding.unwritten_bytes;
        }
        let Some(before) = &self.holdings else {
            return accounts;
        };

        let mut growth = BTreeMap::<&str, i64>::new();
        for (key, new) in holdings {
            let old = before.get(key);
            if !new.is_exempt && !old.is_some_and(|old| old.is_exempt) {
                let change = new.total() - old.map_or(0, Holding::total);
                *growth.entry(&new.stack).or_default() += change;
            }
        }
        for (key, old) in before {
            if !holdings.contains_key(key) && !old.is_exempt {
                *growth.entry(&old.stack).or_default() -= old.total();
            }
        }

        for (stack, account) in &mut accounts {
            let grown = growth.get(stack.as_str()).copied().unwrap_or(0);
            let from_common = grown.clamp(0, signed(self.common));
            account.portion -= grown - from_common;
        }
        accounts
    }
}

/// Leaves room for sums. No disk is that large.
fn signed(bytes: u64) -> i64 {
    bytes.min(1 << 56).cast_signed()
}

#[cfg(test)]
mod tests {
    use super::*;

    const DISK: u64 = 100_000;
    /// With this unit, the last 10,000 bytes above the reserve are divided.
    const LOW: u64 = 256;

    #[derive(Default)]
    struct Disk {
        ledger: Ledger<&'static str>,
        holdings: BTreeMap<&'static str, Holding>,
        other_bytes: u64,
    }

    impl Disk {
        /// The stack of a holding is the first word of its name.
        fn holding(&mut self, name: &'static str) -> &mut Holding {
            self.holdings.entry(name).or_insert_with(|| Holding {
                stack: name.split(' ').next().unwrap().to_owned(),
                ..Holding::default()
            })
        }

        fn free(&self) -> u64 {
            let held: u64 = self.holdings.values().map(|holding| holding.bytes).sum();
            DISK.saturating_sub(held + self.other_bytes)
        }

        fn measure(&mut self) {
            let free = self.free();
            let holdings = self.holdings.clone();
            self.ledger.update(Reserves::new(LOW), DISK, free, holdings);
        }

        /// Writes all that the stack may, in steps of at most `step` bytes.
        fn fill(&mut self, name: &'static str, step: u64) {
            loop {
                let stack = self.holding(name).stack.clone();
                self.measure();
                match self.ledger.available(&stack).min(step) {
                    0 => return,
                    bytes => self.holding(name).bytes += bytes,
                }
            }
        }
    }

    fn with_database(bytes: u64) -> Disk {
        let mut disk = Disk::default();
        disk.holding("shop db").bytes = bytes;
        disk.measure();
        disk
    }

    #[test]
    fn a_growing_stack_leaves_a_portion_even_to_a_larger_one() {
        for (database, step) in [(10, 700), (70_000, 700), (70_000, u64::MAX)] {
            let mut disk = with_database(database);
            disk.fill("hog logs", step);
            disk.fill("hog more", step);

            assert_eq!(disk.ledger.available("shop"), 1_250);
            assert_eq!(disk.ledger.available("newcomer"), 1_250);
            assert_eq!(disk.ledger.spare(), 8_750);
            assert!(!disk.ledger.is_overdrawn("hog"));
        }
    }

    #[test]
    fn deleting_or_adding_space_ends_the_shortage() {
        let mut disk = with_database(10);
        disk.other_bytes = 20_000;
        disk.fill("hog logs", 700);

        disk.holding("hog logs").bytes -= 100;
        disk.measure();
        assert_eq!(disk.ledger.available("hog"), 100);

        disk.other_bytes = 0;
        disk.measure();
        assert!(disk.ledger.available("hog") > 19_000);
    }

    #[test]
    fn promising_the_same_space_twice_hurts_only_that_stack() {
        let mut disk = with_database(10);
        let available = disk.ledger.available("hog");
        disk.holding("hog a").unwritten_bytes = available;
        disk.holding("hog b").unwritten_bytes = available;
        disk.measure();
        assert_eq!(disk.ledger.available("hog"), 0);
        assert_eq!(disk.ledger.available("shop"), 1_250);

        while !disk.ledger.is_overdrawn("hog") {
            for name in ["hog a", "hog b"] {
                disk.holding(name).unwritten_bytes -= 100;
                disk.holding(name).bytes += 100;
            }
            disk.measure();
        }
        assert_eq!(disk.ledger.available("shop"), 1_250);
    }

    #[test]
    fn a_debt_survives_a_restart() {
        let mut disk = with_database(10);
        disk.fill("hog logs", 700);
        disk.holding("hog logs").bytes += 100;
        disk.measure();

        disk.ledger = Ledger::with_debts(&disk.ledger.debts());
        disk.measure();
        assert!(disk.ledger.is_in_debt("hog"));
        assert_eq!(disk.ledger.available("shop"), 1_250);
    }

    #[test]
    fn a_rebuild_is_not_charged_to_its_stack() {
        let mut disk = with_database(10);
        disk.fill("hog logs", 700);
        disk.holding("shop files").is_exempt = true;
        disk.holding("shop files").bytes = 2_000;
        disk.measure();

        disk.holding("shop files").is_exempt = false;
        disk.holding("shop files").bytes = 4_000;
        disk.measure();
        assert_eq!(disk.ledger.available("shop"), 1_250);
    }

    proptest::proptest! {
        #[test]
        fn stacks_that_keep_to_their_limits_never_take_the_reserve(
            turns in proptest::collection::vec((0..6_usize, 1..40_000_u64), 0..60),
        ) {
            let mut disk = with_database(0);
            for (number, wanted) in turns {
                let name = ["a", "b", "c", "d", "e", "f"][number];
                disk.holding(name).bytes += disk.ledger.available(name).min(wanted);
                disk.measure();
                proptest::prop_assert!(disk.free() >= Reserves::new(LOW).stack_data(DISK));
            }
        }
    }
}
