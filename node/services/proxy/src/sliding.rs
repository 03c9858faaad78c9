//! A sum over a sliding window of time, in bounded memory. Pure.

use rt::Instant;
use std::collections::VecDeque;
use std::ops::AddAssign;
use std::time::Duration;

/// Slots of a window. A value leaves the sum with its slot: at most one slot too early.
const SLOTS: u32 = 60;

/// The span is an argument, so that it can change without a loss of the values inside both spans.
#[derive(Clone, Debug, Default)]
pub(crate) struct Sliding<T> {
    /// Each with its beginning, the oldest first.
    slots: VecDeque<(Instant, T)>,
}

impl<T: AddAssign + Copy + Default> Sliding<T> {
    pub(crate) fn add(&mut self, value: T, span: Duration, now: Instant) {
        *self.current(span, now) += value;
    }

    /// The slot of `now`.
    pub(crate) fn current(&mut self, span: Duration, now: Instant) -> &mut T {
        let last = self.slots.back();
        if last.is_none_or(|(began, _)| now.since(*began) >= span / SLOTS) {
            self.slots.retain(|(began, _)| now.since(*began) < span);
            self.slots.push_back((now, T::default()));
        }
        &mut self.slots.back_mut().expect("there is a slot").1
    }

    pub(crate) fn sum(&self, span: Duration, now: Instant) -> T {
        let mut sum = T::default();
        let inside = self.slots.iter().filter(|(at, _)| now.since(*at) < span);
        inside.for_each(|(_, value)| sum += *value);
        sum
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    proptest! {
        #[test]
        fn the_sum_is_exact_but_for_one_slot(pauses in prop::collection::vec(0u64..900, 1..400)) {
            let span = Duration::from_secs(30);
            let (mut window, mut now, mut all) = (Sliding::default(), Instant::default(), vec![]);
            for pause in pauses {
                now = now.plus(Duration::from_millis(pause));
                window.add(1, span, now);
                all.push(now);
                let within = |span| all.iter().filter(|at| now.since(**at) < span).count();
                let allowed = within(span - span / SLOTS)..=within(span);
                prop_assert!(allowed.contains(&window.sum(span, now)));
                prop_assert!(window.slots.len() <= SLOTS as usize);
            }
            prop_assert_eq!(window.sum(span, now.plus(span)), 0);
        }
    }
}
