//! The credentials of a node on disk, in a file that only its owner can read. Runs on an I/O
//! thread.
//!
//! The file is replaced as a whole: written under another name, synced and renamed, and the
//! directory synced. So a loss of power leaves the old credentials or the new ones.
#![expect(
    clippy::disallowed_types,
    reason = "a file of the data directory; runs on an I/O thread and is simulated below that"
)]

use crate::credentials::{Credentials, FILE_BYTES_MAX};
use std::fs::File;
use std::io::{self, Read as _};
use std::path::Path;
use zeroize::Zeroizing;

pub const NAME: &str = "credentials.pem";
/// The file while it is being written.
const TEMPORARY: &str = "credentials.pem.new";

/// Reads the credentials in the directory `dir`; none if there are none. The error says what is
/// wrong with the file. A manager then issues itself new credentials; a worker needs a join token.
pub fn load(dir: &Path) -> Result<Option<Credentials>, String> {
    let path = dir.join(NAME);
    let failed = |error: &dyn std::fmt::Display| {
        let shown = path.display();
        format!("cannot use the credentials in {shown}: {error}")
    };
    let file = match File::open(&path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        opened => opened.map_err(|error| failed(&error))?,
    };
    base::permissions::restrict_mode(&path, 0o600).map_err(|error| failed(&error))?;
    let mut text = Zeroizing::new(Vec::with_capacity(FILE_BYTES_MAX + 1));
    let most = u64::try_from(FILE_BYTES_MAX + 1).unwrap_or(u64::MAX);
    file.take(most)
        .read_to_end(&mut text)
        .map_err(|error| failed(&error))?;
    let credentials = Credentials::from_pem(&text);
    credentials.map(Some).map_err(|error| failed(&error))
}

/// Replaces the credentials in the directory `dir`.
pub fn save(dir: &Path, credentials: &Credentials) -> io::Result<()> {
    let content = credentials.to_pem();
    base::files::replace(&dir.join(NAME), &dir.join(TEMPORARY), content.as_bytes())
}
