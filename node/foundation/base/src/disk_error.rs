//! Classifies errors of the file system: a shortage that may pass, or data that is lost.

use rustix::io::Errno;
use std::io;

/// True if a resource ran out that may be available again soon: space, quota, file descriptors or
/// memory. The data is not affected.
pub fn is_resource_exhausted(error: &io::Error) -> bool {
    let out = [
        Errno::NOSPC,
        Errno::DQUOT,
        Errno::MFILE,
        Errno::NFILE,
        Errno::NOMEM,
    ];
    Errno::from_io_error(error).is_some_and(|errno| out.contains(&errno))
}

/// True if the disk or the file system reports that bytes are unreadable: a bad sector, or a
/// mismatch of the file system's own checksum. A retry does not help.
pub fn is_unreadable(error: &io::Error) -> bool {
    let lost = [
        Errno::IO,
        Errno::NODATA,
        Errno::BADMSG,
        #[cfg(target_os = "linux")]
        Errno::UCLEAN,
        Errno::ILSEQ,
    ];
    Errno::from_io_error(error).is_some_and(|errno| lost.contains(&errno))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shortage_is_not_corruption() {
        let error = |errno: Errno| io::Error::from(errno);
        for errno in [Errno::NOSPC, Errno::MFILE, Errno::NFILE, Errno::NOMEM] {
            assert!(is_resource_exhausted(&error(errno)) && !is_unreadable(&error(errno)));
        }
        for errno in [Errno::IO, Errno::BADMSG, Errno::UCLEAN] {
            assert!(is_unreadable(&error(errno)) && !is_resource_exhausted(&error(errno)));
        }
        let other = io::Error::other("no errno");
        assert!(!is_resource_exhausted(&other) && !is_unreadable(&other));
        assert!(!is_unreadable(&error(Errno::ACCESS)));
    }
}
