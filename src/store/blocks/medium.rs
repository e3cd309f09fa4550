//! Provides one interface for reading a large block, whether it is a local file or in an external
//! object store.

use std::io;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;
use gossip_cdn_protocol::model::layout::SuspectCause;
use rustix::io::Errno;

use super::damage::Evidence;
use crate::disks::Location;
use crate::disks::file::DiskFile;
use crate::remote::object::RemoteObject;

/// An open file, or an object of the remote tier.
#[derive(Clone)]
pub(crate) enum Medium {
    File(DiskFile, Location),
    Object(Arc<RemoteObject>),
}

impl Medium {
    /// Returns whether this is a file that is known not to have `size` bytes.
    pub(crate) fn has_other_length_than(&self, size: u64) -> bool {
        match self {
            Self::File(file, _) => file.length().is_ok_and(|length| length != size),
            Self::Object(_) => false,
        }
    }

    /// Returns the damage to report if the bytes of this copy are wrong.
    pub(crate) fn evidence(&self) -> Evidence {
        match self {
            Self::File(_, location) => Evidence::File(*location, SuspectCause::Mismatch),
            Self::Object(object) => Evidence::Object(object.name),
        }
    }

    /// Returns the damage to report after a read has failed with `error`, or `None` if the error
    /// says nothing about this copy.
    pub(crate) fn evidence_of_error(&self, error: &io::Error) -> Option<Evidence> {
        match (self, cause_of(error)?) {
            (Self::File(_, location), cause) => Some(Evidence::File(*location, cause)),
            (Self::Object(object), SuspectCause::Mismatch) => Some(Evidence::Object(object.name)),
            // The local disk has failed to read the tree, which says nothing about the object.
            (Self::Object(_), SuspectCause::Offline | SuspectCause::ReadError) => None,
        }
    }
}

/// Returns why an I/O error makes the file that was being read a suspect. Returns `None` if the
/// error is not the file's fault, as when the process has too many open files.
pub(crate) fn cause_of(error: &io::Error) -> Option<SuspectCause> {
    if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    ) {
        return Some(SuspectCause::Mismatch);
    }
    // A disk that is offline fails all work with this kind of error.
    if error.kind() == io::ErrorKind::ResourceBusy {
        return Some(SuspectCause::Offline);
    }

    let errno = Errno::from_io_error(error)?;
    let concerns_process = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR].contains(&errno);
    if concerns_process {
        None
    } else {
        Some(SuspectCause::ReadError)
    }
}

impl ReadAt for Medium {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file, _) => file.read_at(position, buffer),
            Self::Object(object) => object.read_at(position, buffer),
        }
    }
}
