//! Provides one interface for reading a large payload, whether it is a local file or in an external object store.

use std::io;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;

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
            Self::File(_, location) => Evidence::File(*location),
            Self::Object(object) => Evidence::Object(object.name),
        }
    }

    /// What to note after that error, if it means that this copy is lost.
    pub(crate) fn evidence_in(&self, error: &io::Error) -> Option<Evidence> {
        match self {
            Self::File(_, location) if error.kind() == io::ErrorKind::ResourceBusy => Some(Evidence::NoFile(*location)),
            Self::File(..) | Self::Object(_) => is_damage(error).then(|| self.evidence()),
        }
    }
}

/// Whether an error means that a file does not hold what was written: it is shorter, its bytes are wrong, or the disk
/// cannot read them.
pub(super) fn is_damage(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::UnexpectedEof | io::ErrorKind::InvalidData)
        || rustix::io::Errno::from_io_error(error) == Some(rustix::io::Errno::IO)
}

impl ReadAt for Medium {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file, _) => file.read_at(position, buffer),
            Self::Object(object) => object.read_at(position, buffer),
        }
    }
}
