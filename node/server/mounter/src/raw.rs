//! A device in the worker's own process, through which it writes an imported image.

use base::types::GroupId;
use bytes::Bytes;
use device::{Config, Device, Error, Limits};
use rt::Env;
use worker::mounts::{Host, Outcome, RawDevice};

/// Below the generation of every mount. So a late request of an import is fenced itself, and can
/// never fence the tasks that use the complete copy.
const GENERATION: u64 = 0;

struct Raw(Device);

/// See [`worker::mounts::Mounter::attach_blank`].
pub(crate) async fn attach_blank(
    env: &Env,
    host: &dyn Host,
    group: GroupId,
    size_bytes: u64,
) -> Result<Option<Box<dyn RawDevice>>, String> {
    let (net, _) = host.start_storage().await?;
    let mut limits = Limits::default();
    limits.lease = env.clock.time_scale().of(limits.lease);
    let config = Config {
        net,
        address: host.devices_address(),
        group,
        generation: GENERATION,
        size_bytes,
        limits,
    };

    let attaching = async {
        let device = match Device::attach(env, config).await {
            // It was mounted, which happens only after it has got its contents.
            Err(Error::Fenced) => return Ok(None),
            attached => attached?,
        };
        if device.is_formatted() {
            return device.detach().await.map(|()| None);
        }
        // An earlier attempt may have been interrupted.
        device.discard(0, device.size_bytes()).await?;
        Ok(Some(Box::new(Raw(device)) as Box<dyn RawDevice>))
    };
    attaching.await.map_err(|error| error.to_string())
}

impl RawDevice for Raw {
    fn write(&self, offset: u64, data: Bytes) -> Outcome<()> {
        let device = self.0.clone();
        Box::pin(async move {
            let written = device.write(offset, data).await;
            written.map_err(|error| error.to_string())
        })
    }

    fn finish(&self) -> Outcome<()> {
        let device = self.0.clone();
        Box::pin(async move {
            let marked = device.mark_formatted().await;
            marked.map_err(|error| error.to_string())?;
            device.detach().await.map_err(|error| error.to_string())
        })
    }
}
