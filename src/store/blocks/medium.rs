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
    /// What to note if its bytes are wrong.
    pub(crate) fn evidence(&self) -> Evidence {
        match self {
            Self::File(_, location) => Evidence::File(*location, SuspectCause::Mismatch),
            Self::Object(object) => Evidence::Object(object.name),
        }
    }

    /// What to note after that error, if it makes this copy suspect.
    pub(crate) fn evidence_in(&self, error: &io::Error) -> Option<Evidence> {
        match (self, cause_of(error)?) {
            (Self::File(_, location), cause) => Some(Evidence::File(*location, cause)),
            (Self::Object(object), SuspectCause::Mismatch) => Some(Evidence::Object(object.name)),
            // The local disk has failed to read the tree, which says nothing about the object.
            (Self::Object(_), SuspectCause::Offline | SuspectCause::ReadError) => None,
        }
    }
}

/// What an error says about the file that was being read. `None` if it concerns the process, as too
/// many open files do.
pub(crate) fn cause_of(error: &io::Error) -> Option<SuspectCause> {
    if matches!(
        error.kind(),
        io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData
    ) {
        return Some(SuspectCause::Mismatch);
    }
    if error.kind() == io::ErrorKind::ResourceBusy {
        return Some(SuspectCause::Offline);
    }
    let concerns_process = [Errno::MFILE, Errno::NFILE, Errno::NOMEM, Errno::INTR]
        .contains(&Errno::from_io_error(error)?);
    (!concerns_process).then_some(SuspectCause::ReadError)
}

impl ReadAt for Medium {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file, _) => file.read_at(position, buffer),
            Self::Object(object) => object.read_at(position, buffer),
        }
    }
}
