//! Why a node does not start, or ends by itself.

use std::io::ErrorKind;
use std::net::SocketAddrV4;

use gossip_cdn_protocol::StoreError;
use gossip_cdn_store::{DiskError, OpenError, Store};

/// Why a node does not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The port is taken, or this process may not use it.
    #[error("{0}; choose another address with --listen")]
    Listen(std::io::Error),
    /// One of a demo's ports is taken, or this process may not use it.
    #[error("{0}; choose other ports with --base-port (0 picks free ports)")]
    Ports(std::io::Error),
    /// The data folder cannot be used.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// The data folder was opened, but what is in it cannot be read. The start replaces this error
    /// by its cause before it returns.
    #[error("{0}")]
    Unreadable(StoreError),
    /// The disk has failed the import from a damaged database that was set aside.
    #[error("--data: {0}")]
    Import(StoreError),
    /// A further disk, or the list of them, cannot be used.
    #[error(transparent)]
    Disks(#[from] DiskError),
    /// Heartbeats cannot use the local network.
    #[error(
        "--lan {0}: {1}; choose another multicast or broadcast address, choose another interface \
         with --listen, or omit --lan"
    )]
    Lan(SocketAddrV4, std::io::Error),
    /// The configuration cannot work.
    #[error("{0}")]
    Config(String),
    /// The bootstrap node does not start.
    #[error(transparent)]
    Bootstrap(#[from] gossip_cdn_bootstrap::StartError),
    /// The operating system refuses something that every node needs.
    #[error("cannot start: {0}")]
    System(#[from] std::io::Error),
}

impl StartError {
    /// Turns an error from a late step of the start into [`Self::Store`], if stored data was
    /// unreadable or `store` has met a fault of its database. Returns any other error as it is.
    ///
    /// Any step may be the first to read a damaged page of the database, or to meet a failing disk.
    /// The operator should get the same message and exit code as if opening the store had failed.
    pub(crate) fn attribute_to_store(self, store: &Store) -> Self {
        if matches!(self, Self::Unreadable(_)) || store.has_database_fault() {
            Self::Store(store.open_error(self.to_string()))
        } else {
            self
        }
    }

    /// Returns whether the error may be temporary, so that the same start may succeed later: when
    /// the disk has room or can be read again, or the network is up.
    pub fn may_pass(&self) -> bool {
        match self {
            Self::Listen(error) => error.kind() == ErrorKind::AddrNotAvailable,
            Self::Store(OpenError::Io { source, .. }) => !needs_operator(source),
            Self::Store(error) => matches!(error, OpenError::Disk { .. }),
            Self::Disks(error) => error.may_pass(),
            Self::Lan(_, error) => error.kind() != ErrorKind::Unsupported,
            // Invalid data is the content of a damaged file, which the next start would read again.
            Self::System(error) => error.kind() != ErrorKind::InvalidData,
            Self::Import(_) => true,
            Self::Bootstrap(error) => error.may_pass(),
            Self::Ports(_) | Self::Config(_) | Self::Unreadable(_) => false,
        }
    }
}

/// Returns whether only the operator can correct a file error, as opposed to a failure of the disk
/// that may be temporary.
pub(crate) fn needs_operator(error: &std::io::Error) -> bool {
    let kind = error.kind();
    let is_wrong_path = matches!(
        kind,
        ErrorKind::AlreadyExists
            | ErrorKind::InvalidFilename
            | ErrorKind::IsADirectory
            | ErrorKind::NotADirectory
            | ErrorKind::NotFound
    );
    let is_forbidden = matches!(
        kind,
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem
    );
    // An error that does not come from the operating system is about the content of a file.
    let is_wrong_content = error.raw_os_error().is_none() && kind != ErrorKind::StorageFull;
    is_wrong_path || is_forbidden || is_wrong_content
}

/// Why a running node ended by itself.
#[derive(Debug, thiserror::Error)]
pub enum RunError {
    /// It did not start.
    #[error(transparent)]
    Start(#[from] StartError),
    /// Its driver or the store's writer ended. After a restart the node continues from what is on
    /// disk.
    #[error(
        "{0}; the node has stopped, but no acknowledged write is lost: repair the disk and start \
         the node again"
    )]
    Store(#[from] StoreError),
    /// The bootstrap node's server ended.
    #[error("the bootstrap node's server has failed; start it again")]
    Bootstrap,
}
