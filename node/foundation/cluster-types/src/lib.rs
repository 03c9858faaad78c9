//! Plain data about the cluster as a whole, which the subjects of its state and its clients read.
//!
//! Reading order: [`site`], the role of a cluster in a pair; [`site_topics`], the topics that both
//! share; [`repair`], the automatic replacement of managers; [`backup`], the recovery key and the
//! origin of a restored cluster; [`machine`], changes of roles; [`backup_schedule`], when backups
//! run and how they ended; [`retention`], which of them stay;
//! [`storage`], the replicas of volumes; [`fitness`], what a machine
//! can serve; [`calendar`], the dates of log times.
//!
//! Not here: the commands that change them (`state::cluster`).

pub mod backup;
pub mod backup_schedule;
pub mod calendar;
pub mod fitness;
pub mod machine;
pub mod repair;
pub mod retention;
pub mod site;
pub mod site_topics;
pub mod storage;
pub mod webhooks;

/// Whether a secret holds credentials of the cluster itself. It is encrypted and rotated like any
/// other, but users cannot see, mount or remove it, and a standby does not copy it.
pub fn is_internal_secret(name: &str) -> bool {
    name.starts_with('_')
}
