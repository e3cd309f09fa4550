//! The admin key: the credential that a locked node writes into its data folder for its operator.
//!
//! A client's address proves nothing, because a proxy or tunnel on the node's machine makes every
//! client look local. Read access to the data folder is used as proof instead. Tor and Bitcoin Core
//! call this cookie authentication.
//!
//! 1. Only the user that runs the node can read the file. It holds one line, `ID:SECRET`.
//! 2. Only this node accepts the key, and no other node ever learns it.
//! 3. The id contains the fingerprint of the node's TLS key, so a client can verify the node before
//!    it sends the secret. A node that starts with a new TLS key, for example after a restore, also
//!    gets a new admin key.
//! 4. A node can also replace its TLS key while it runs. To clients that offer [`PROTOCOL`], it
//!    keeps proving the key that it started with, so its admin key stays usable until the next
//!    start.

use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_model::grant::Secret;
use gossip_cdn_model::{ContentHash, NodeId};

use crate::clock;
use crate::file::remove_if_present;

/// The name of the file in the data folder.
pub const FILE_NAME: &str = "admin-key";
/// The name by which a client says in its TLS hello (ALPN) that it wants to verify the node for an
/// admin key.
pub const PROTOCOL: &[u8] = b"gossip-cdn-admin";
const ID_PREFIX: &str = "admin-";
/// The maximum number of bytes that are read from a file that is said to hold an admin key.
const MAX_LENGTH: u64 = 256;
/// The length of the secret: 256 bits in hexadecimal.
const SECRET_LENGTH: usize = 64;
/// The permission bits that give access to the file's group and to other users.
const GROUP_AND_OTHERS: u32 = 0o077;

/// A key that has every right on one node.
#[derive(Debug, Clone)]
pub struct AdminKey {
    /// The key's id: `admin-` followed by [`Self::node`].
    pub id: String,
    /// The key's secret.
    pub secret: Secret,
    /// The fingerprint of the node's TLS key.
    pub node: NodeId,
    /// The absolute path of the key's file.
    pub file: PathBuf,
}

impl AdminKey {
    /// Loads the key of the node with the TLS key `node` from its data folder. Writes a new key if
    /// the file is missing, belongs to another TLS key, or could be read by other users. The
    /// returned flag is true if the key is new.
    pub fn load_or_create(folder: &Path, node: NodeId) -> io::Result<(Self, bool)> {
        let path = std::path::absolute(folder.join(FILE_NAME))?;
        let is_private = fs::symlink_metadata(&path)
            .is_ok_and(|metadata| metadata.permissions().mode() & GROUP_AND_OTHERS == 0);
        if let Some(key) = Self::read(&path)
            && is_private
            && key.node == node
        {
            return Ok((key, false));
        }

        let key = Self {
            id: format!("{ID_PREFIX}{node}"),
            secret: Secret::new(ContentHash(clock::entropy()?).to_string()),
            node,
            file: path,
        };
        // An existing file may have other permissions, or be a symbolic link.
        remove_if_present(&key.file)?;
        let mut file = File::options()
            .write(true)
            .create_new(true)
            .mode(0o600)
            .open(&key.file)?;
        writeln!(file, "{}:{}", key.id, key.secret.reveal())?;
        file.sync_all()?;
        Ok((key, true))
    }

    /// Reads the key in the file at `path`. Returns `None` if the file is not named [`FILE_NAME`],
    /// cannot be read, or holds something else.
    pub fn read(path: &Path) -> Option<Self> {
        if !path.ends_with(FILE_NAME) || !path.is_file() {
            return None;
        }
        let file = File::open(path).ok()?;
        let mut text = String::new();
        file.take(MAX_LENGTH).read_to_string(&mut text).ok()?;

        let (id, secret) = text.trim().split_once(':')?;
        if secret.len() != SECRET_LENGTH {
            return None;
        }
        Some(Self {
            id: id.to_owned(),
            secret: Secret::new(secret),
            node: Self::node_of(id)?,
            file: path.to_owned(),
        })
    }

    /// Returns the fingerprint in the id of an admin key, or `None` for the id of any other key.
    pub fn node_of(id: &str) -> Option<NodeId> {
        id.strip_prefix(ID_PREFIX)?.parse().ok()
    }
}
