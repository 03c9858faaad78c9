//! Divides connections between the tasks of the current version and all others. Pure.

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Share {
    /// Credit of the current version, percent. At 100 it gets the next connection.
    owed: u32,
}

impl Share {
    /// Whether the next connection goes to the current version, which gets `percent` of them.
    pub fn next(&mut self, percent: u32) -> bool {
        self.owed += percent.min(100);
        let is_current = self.owed >= 100;
        self.owed -= if is_current { 100 } else { 0 };
        is_current
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn the_current_version_gets_evenly_spaced_turns() {
        let mut share = Share::default();
        let line = |percent| {
            let turns = (0..20).map(|_| if share.next(percent) { 'C' } else { '.' });
            format!("{percent:3} {}\n", turns.collect::<String>())
        };
        let expected = "\
100 CCCCCCCCCCCCCCCCCCCC
 75 .CCC.CCC.CCC.CCC.CCC
 50 .C.C.C.C.C.C.C.C.C.C
 25 ...C...C...C...C...C
 10 .........C.........C
  0 ....................
";
        assert_eq!([100, 75, 50, 25, 10, 0].map(line).concat(), expected);
    }

    proptest! {
        /// The share is exact at any time, not only on average.
        #[test]
        fn shares_are_exact(percent in 0u32..=100, count in 0u32..500) {
            let mut share = Share::default();
            let current = (0..count).filter(|_| share.next(percent)).count();
            prop_assert_eq!(current as u32, count * percent / 100);
        }
    }
}
