//! Limits the number of connections at the same time, with a queue. Pure.
//!
//! The queue serves higher classes first, and each class in its order.

use service::class::Class;
use std::cmp::Reverse;
use std::collections::BTreeSet;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gate {
    /// Connections inside.
    open: u32,
    /// Tickets of those that wait, the next one first.
    queue: BTreeSet<(Reverse<Class>, u64)>,
    last_ticket: u64,
}

/// What happens to a new connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Entry {
    Open,
    /// It waits until [`Gate::next`] returns its ticket.
    Wait(u64),
    Refused,
}

impl Gate {
    /// Connections that wait.
    pub fn waiting(&self) -> usize {
        self.queue.len()
    }

    /// Connections that are inside or wait.
    pub fn load(&self) -> u32 {
        self.open.saturating_add(self.queue.len() as u32)
    }

    /// A connection arrives. An `open_max` of zero is no limit.
    pub fn enter(&mut self, class: Class, open_max: u32, waiting_max: u32) -> Entry {
        if self.has_place(open_max) && self.queue.is_empty() {
            self.open += 1;
            return Entry::Open;
        }
        if self.queue.len() >= waiting_max as usize {
            return Entry::Refused;
        }
        self.last_ticket += 1;
        self.queue.insert((Reverse(class), self.last_ticket));
        Entry::Wait(self.last_ticket)
    }

    /// A connection that was inside has ended.
    pub fn leave(&mut self) {
        self.open = self.open.saturating_sub(1);
    }

    /// Lets the next waiting connection in, if there is a place. Call it again until it returns
    /// none.
    pub fn next(&mut self, open_max: u32) -> Option<u64> {
        let ticket = self.has_place(open_max).then(|| self.queue.pop_first());
        let (_, ticket) = ticket.flatten()?;
        self.open += 1;
        Some(ticket)
    }

    /// A connection does not wait any longer. Returns false if it is already inside.
    pub fn give_up(&mut self, ticket: u64) -> bool {
        let mut classes = [Class::Low, Class::Normal, Class::Critical].into_iter();
        classes.any(|class| self.queue.remove(&(Reverse(class), ticket)))
    }

    fn has_place(&self, open_max: u32) -> bool {
        open_max == 0 || self.open < open_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn connections_enter_in_their_order() {
        let mut gate = Gate::default();
        let entries = [(); 4].map(|()| gate.enter(Class::Normal, 1, 2));
        assert_eq!(
            entries,
            [Entry::Open, Entry::Wait(1), Entry::Wait(2), Entry::Refused]
        );
        assert_eq!(gate.next(1), None);
        gate.leave();
        assert_eq!((gate.next(1), gate.next(1)), (Some(1), None));
        assert!(gate.give_up(2) && !gate.give_up(1));
        assert_eq!(gate.next(0), None);
    }

    /// Runs a script on a gate with one place and a queue of four. A class is a new connection, `-`
    /// one that ends.
    fn script(steps: &str) -> String {
        let mut gate = Gate::default();
        let line = |step| {
            let class = match step {
                "low" => Class::Low,
                "normal" => Class::Normal,
                "critical" => Class::Critical,
                _ => {
                    gate.leave();
                    return format!("- {:?}\n", gate.next(1));
                }
            };
            format!("{step} {:?}\n", gate.enter(class, 1, 4))
        };
        steps.split_whitespace().map(line).collect()
    }

    /// N-F14.
    #[test]
    fn the_queue_serves_by_class() {
        let lines = script("low low normal critical normal critical - - - - -");
        let expected = "\
low Open
low Wait(1)
normal Wait(2)
critical Wait(3)
normal Wait(4)
critical Refused
- Some(3)
- Some(2)
- Some(4)
- Some(1)
- None
";
        assert_eq!(lines, expected);
    }

    /// T-29, N-F4.
    #[test]
    fn a_bulkhead_of_100_queues_500() {
        let mut gate = Gate::default();
        let entries = [(); 601].map(|()| gate.enter(Class::Normal, 100, 500));
        let expected = [
            Entry::Open,
            Entry::Wait(1),
            Entry::Wait(500),
            Entry::Refused,
        ];
        assert_eq!([99, 100, 599, 600].map(|at| entries[at]), expected);
    }

    proptest! {
        /// There are never too many inside or waiting, and no place stays free while somebody
        /// waits.
        #[test]
        fn limits_hold(steps in prop::collection::vec((0u8..4, 0usize..8), 0..200)) {
            let (mut gate, mut inside, mut waiting) = (Gate::default(), 0, Vec::new());
            for (step, number) in steps {
                let class = [Class::Low, Class::Normal, Class::Critical][number % 3];
                match step {
                    0 | 1 => match gate.enter(class, 3, 4) {
                        Entry::Open => inside += 1,
                        Entry::Wait(ticket) => waiting.push((Reverse(class), ticket)),
                        Entry::Refused => prop_assert_eq!((inside, waiting.len()), (3, 4)),
                    },
                    2 if inside > 0 => {
                        gate.leave();
                        inside -= 1;
                    }
                    3 if !waiting.is_empty() => {
                        let (_, ticket) = waiting.remove(number % waiting.len());
                        prop_assert!(gate.give_up(ticket));
                    }
                    _ => {}
                }
                waiting.sort_unstable();
                while let Some(ticket) = gate.next(3) {
                    prop_assert_eq!(ticket, waiting.remove(0).1);
                    inside += 1;
                }
                prop_assert!(inside <= 3 && waiting.len() <= 4);
                prop_assert!(waiting.is_empty() || inside == 3);
                prop_assert_eq!(gate.waiting(), waiting.len());
            }
        }
    }
}
