//! Plain data about the cluster as a whole, which the subjects of its state and its clients read.
//!
//! Reading order: [`site`], the role of a cluster in a pair; [`site_topics`], the topics that both
//! share; [`repair`], the automatic replacement of managers; [`backup`], the recovery key and the
//! origin of a restored cluster.
//!
//! Not here: the commands that change them (`state::cluster`).

pub mod backup;
pub mod repair;
pub mod site;
pub mod site_topics;
