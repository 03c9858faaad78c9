//! What must hold for the snapshots of a replica, and for the log that they let it remove.

use crate::replica::Replica;
use crate::state_machine::StateMachine;
use base::types::Index;

impl<M: StateMachine> Replica<M> {
    /// Panics if the snapshots contradict the log. Takes constant time.
    pub(in crate::replica) fn check_snapshot_invariants(&self) {
        let (snapshots, log) = (&self.snapshots, self.core.log());
        assert!(snapshots.marked <= self.core.commit());
        // Followers get the entries after the base from the disk.
        assert!(snapshots.released <= log.base().0);
        // A machine that saves its state withdraws its newest file, and needs no previous one.
        assert!(M::SAVES_STATE || snapshots.previous <= snapshots.newest);
        if let Some(offered) = log.snapshot_for(self.id) {
            // Only the newest file is sure to stay.
            assert_eq!(offered.get_metadata().index, snapshots.newest.0);
        }
    }

    /// Panics if the log has lost entries that a restart needs. It was trimmed up to `through`,
    /// for a snapshot or a saved state at `index`.
    pub(super) fn check_trimmed(&self, index: Index, through: Index) {
        let released = self.snapshots.released;
        assert!(released <= through && through <= index);
        if self.core.has_installed_state() {
            assert!(index <= self.applied.0, "unapplied entries were removed");
        }
        if let Some(durable) = self.durable {
            assert!(
                released <= durable,
                "a crash would leave a gap after the state"
            );
        }
        if !M::SAVES_STATE && self.knobs.snapshots_kept > 1 {
            // The newest file may turn out to be corrupted.
            assert!(released <= self.snapshots.previous);
        }
    }
}
