//! The files of tasks on a worker: their logs, volumes and secrets.

pub(crate) mod kept_logs;
mod log_index;
pub mod log_writer;
pub mod logs;
pub mod mount_guard;
pub mod secret_files;
pub(crate) mod size_limit;
pub(crate) mod space;
pub mod volumes;
