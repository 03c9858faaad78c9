//! How the API reads the restore points of stacks, which are in the backup storage. The crate
//! `backup-schedule` implements it.

use crate::Handle;
use base::error::{Code, Error};
use base::sync::lock;
use fleet::stack::recovery::VolumeShape;
use rt::net::BoxFuture;
use service::release::ReleaseService;
use service::restore::{PointInfo, RestoreScope};
use std::sync::Arc;

pub trait PointReader: Send + Sync {
    /// The readable points of all stacks that have had this name, oldest first.
    fn list(
        &self,
        handle: Handle,
        stack: String,
    ) -> BoxFuture<'static, Result<Vec<PointInfo>, String>>;

    /// Compares a point with the present. Fails if the cluster would refuse its restore.
    fn preview(
        &self,
        handle: Handle,
        stack: String,
        point: u64,
        scope: RestoreScope,
    ) -> BoxFuture<'static, Result<Preview, String>>;

    /// The same for a restore as the new stack `copy`. The services of the result are those of the
    /// point, before they are isolated.
    fn preview_copy(
        &self,
        handle: Handle,
        stack: String,
        point: u64,
        copy: String,
    ) -> BoxFuture<'static, Result<Preview, String>>;

    /// Fails if the storage refuses a write, or hangs.
    fn check_writable(
        &self,
        handle: Handle,
        stack: String,
    ) -> BoxFuture<'static, Result<(), String>>;
}

/// What a restore would do.
#[derive(Debug, Default)]
pub struct Preview {
    /// The services of its release. Empty unless that is restored.
    pub services: Vec<ReleaseService>,
    /// The secrets that it creates, each with the length of its value.
    pub new_secrets: Vec<(String, usize)>,
    /// The volumes that it writes. Those that are missing are created before its release.
    pub volumes: Vec<VolumeShape>,
    /// What happens to data and secrets, one phrase each.
    pub effects: Vec<String>,
}

impl Handle {
    /// Also applies to all clones.
    pub fn set_point_reader(&self, reader: Arc<dyn PointReader>) {
        *lock(&self.point_reader) = Some(reader);
    }

    pub fn point_reader(&self) -> Result<Arc<dyn PointReader>, Error> {
        let reader = lock(&self.point_reader).clone();
        reader.ok_or_else(|| Error::new(Code::Conflict, "this manager cannot read backups"))
    }
}
