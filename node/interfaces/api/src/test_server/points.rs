//! A backup storage in which every stack has one restore point, without services or data.

use manager_api::Handle;
use manager_api::points::{PointReader, Preview};
use rt::net::BoxFuture;
use service::restore::{PointInfo, RestoreScope};

pub(super) struct OnePoint;

impl PointReader for OnePoint {
    fn list(&self, _: Handle, _: String) -> BoxFuture<'static, Result<Vec<PointInfo>, String>> {
        Box::pin(async { Ok(vec![PointInfo::default()]) })
    }

    fn preview(
        &self,
        _: Handle,
        _: String,
        _: u64,
        _: RestoreScope,
    ) -> BoxFuture<'static, Result<Preview, String>> {
        Box::pin(async { Ok(Preview::default()) })
    }

    fn preview_copy(
        &self,
        _: Handle,
        _: String,
        _: u64,
        _: String,
    ) -> BoxFuture<'static, Result<Preview, String>> {
        Box::pin(async { Ok(Preview::default()) })
    }

    fn check_writable(&self, _: Handle, _: String) -> BoxFuture<'static, Result<(), String>> {
        Box::pin(async { Ok(()) })
    }
}
