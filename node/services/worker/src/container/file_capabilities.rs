//! The capabilities that `setcap` has given to the programs of an image. They are set last, because
//! a write or a new owner removes them.

use rustix::fs::{XattrFlags, fgetxattr, fsetxattr};
use std::io::{self, Read};
use std::os::fd::AsFd;

const ATTRIBUTE: &str = "security.capability";
const PAX_KEY: &[u8] = b"SCHILY.xattr.security.capability";
/// Length of the attribute's newest format.
const VALUE_BYTES_MAX: usize = 24;

pub(super) fn unpack(entry: &mut tar::Entry<'_, impl Read>, file: impl AsFd) -> io::Result<()> {
    let mut extensions = entry.pax_extensions()?.into_iter().flatten().flatten();
    if let Some(found) = extensions.find(|extension| extension.key_bytes() == PAX_KEY) {
        warn(fsetxattr(
            file,
            ATTRIBUTE,
            found.value_bytes(),
            XattrFlags::empty(),
        ));
    }
    Ok(())
}

pub(super) fn copy(from: impl AsFd, to: impl AsFd) {
    let mut value = [0; VALUE_BYTES_MAX];
    if let Ok(length) = fgetxattr(from, ATTRIBUTE, &mut value) {
        warn(fsetxattr(
            to,
            ATTRIBUTE,
            &value[..length],
            XattrFlags::empty(),
        ));
    }
}

/// Some file systems have no such attributes, and most images work without them.
fn warn(result: rustix::io::Result<()>) {
    if let Err(error) = result {
        tracing::warn!(%error, "a binary in an image loses its file capabilities");
    }
}
