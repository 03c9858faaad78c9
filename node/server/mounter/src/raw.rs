//! A device in the worker's own process, through which it writes an imported image.

use base::types::GroupId;
use bytes::Bytes;
use device::{Config, Device, Error, Limits};
use rt::Env;
use worker::mounts::{Host, Outcome, RawDevice};
use worker_protocol::assignment::Attachment;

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
    let attachment = Attachment {
        group,
        generation: GENERATION,
        size_bytes,
    };
    let config = configure(env, host, attachment).await?;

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

/// See [`worker::mounts::Mounter::attach_raw`].
pub(crate) async fn attach(
    env: &Env,
    host: &dyn Host,
    attachment: Attachment,
) -> Result<Box<dyn RawDevice>, String> {
    let config = configure(env, host, attachment).await?;
    let device = Device::attach(env, config).await;
    Ok(Box::new(Raw(device.map_err(|error| error.to_string())?)))
}

async fn configure(env: &Env, host: &dyn Host, attachment: Attachment) -> Result<Config, String> {
    let (net, _) = host.start_storage().await?;
    let mut limits = Limits::default();
    limits.lease = env.clock.time_scale().of(limits.lease);

    Ok(Config {
        net,
        address: host.devices_address(),
        group: attachment.group,
        generation: attachment.generation,
        size_bytes: attachment.size_bytes,
        limits,
    })
}

impl RawDevice for Raw {
    fn size_bytes(&self) -> u64 {
        self.0.size_bytes()
    }

    fn read(&self, offset: u64, len: usize) -> Outcome<Bytes> {
        let device = self.0.clone();
        outcome(async move { device.read(offset, len).await })
    }

    fn write(&self, offset: u64, data: Bytes) -> Outcome<()> {
        let device = self.0.clone();
        outcome(async move { device.write(offset, data).await })
    }

    fn discard(&self, offset: u64, len: u64) -> Outcome<()> {
        let device = self.0.clone();
        outcome(async move { device.discard(offset, len).await })
    }

    fn flush(&self) -> Outcome<()> {
        let device = self.0.clone();
        outcome(async move { device.flush().await })
    }

    fn finish(&self) -> Outcome<()> {
        let device = self.0.clone();
        outcome(async move {
            device.mark_formatted().await?;
            device.detach().await
        })
    }
}

fn outcome<T>(work: impl Future<Output = Result<T, Error>> + Send + 'static) -> Outcome<T> {
    Box::pin(async move { work.await.map_err(|error| error.to_string()) })
}
