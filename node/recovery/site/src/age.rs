//! How old a copy is. Under load it may never have the primary's newest position, so its age is
//! that of the last position of the primary that it has reached.

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Age<P> {
    /// A position of the primary that the copy lacks, and when that was the newest one.
    target: Option<(P, u64)>,
    /// The copy has what was acknowledged before this time.
    pub(crate) synced_ms: Option<u64>,
}

impl<P: Ord> Age<P> {
    /// The copy is at `own`, after a read at `sent_ms` that has found the primary at `newest`.
    pub(crate) fn advance(&mut self, own: P, newest: P, sent_ms: u64) {
        for (position, time_ms) in self.target.take().into_iter().chain([(newest, sent_ms)]) {
            if position <= own {
                self.synced_ms = Some(time_ms);
            } else {
                self.target.get_or_insert((position, time_ms));
            }
        }
    }
}
