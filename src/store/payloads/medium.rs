//! Provides one interface for reading a large payload, whether it is a local file or in an external object store.

use std::fs::File;
use std::io;
use std::sync::Arc;

use bao_tree::io::sync::ReadAt;

use super::damage::Evidence;
use crate::remote::object::RemoteObject;

/// An open file, or an object of the remote tier.
#[derive(Clone)]
pub(crate) enum Medium {
    File(Arc<File>),
    Object(Arc<RemoteObject>),
}

impl Medium {
    /// What to note if its bytes are wrong.
    pub(crate) fn evidence(&self) -> Evidence {
        match self {
            Self::File(file) => Evidence::File(Arc::clone(file)),
            Self::Object(object) => Evidence::Object(object.name),
        }
    }
}

impl ReadAt for Medium {
    fn read_at(&self, position: u64, buffer: &mut [u8]) -> io::Result<usize> {
        match self {
            Self::File(file) => File::read_at(file, position, buffer),
            Self::Object(object) => object.read_at(position, buffer),
        }
    }
}
