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
//! 5. If the data folder is encrypted, so is the file in it. The running node then keeps a plain
//!    copy in a private folder, which is in memory if the machine has `/dev/shm`.

use std::fs::{self, DirBuilder, File};
use std::io::{self, Read as _, Write as _};
use std::os::unix::fs::{DirBuilderExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::{Path, PathBuf};

use gossip_cdn_model::encryption::FolderKeys;
use gossip_cdn_model::grant::Secret;
use gossip_cdn_model::{ContentHash, NodeId};

use crate::file::{remove_if_present, replace};
use crate::{clock, process};

/// The name of the file in the data folder.
pub const FILE_NAME: &str = "admin-key";
/// The name by which a client says in its TLS hello (ALPN) that it wants to verify the node for an
/// admin key.
pub const PROTOCOL: &[u8] = b"gossip-cdn-admin";
/// The variable in which systemd names the runtime folder of a service.
const RUNTIME_DIRECTORY: &str = "RUNTIME_DIRECTORY";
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
    /// The absolute path of the file that has the key in plain form.
    pub file: PathBuf,
    /// The encrypted file in the data folder, if `file` is only a copy.
    original: Option<PathBuf>,
}

impl AdminKey {
    /// Loads the key of the node with the TLS key `node` from its data folder. Writes a new key if
    /// the file is missing, belongs to another TLS key, or could be read by other users. The
    /// returned flag is true if the key is new.
    ///
    /// Call [`Self::publish`] before a client needs the key.
    pub fn load_or_create(
        folder: &Path,
        node: NodeId,
        keys: &FolderKeys,
    ) -> io::Result<(Self, bool)> {
        let path = std::path::absolute(folder.join(FILE_NAME))?;
        let is_private = fs::symlink_metadata(&path)
            .is_ok_and(|metadata| metadata.mode() & GROUP_AND_OTHERS == 0);
        // A file that cannot be read or decrypted counts as empty, and so is replaced.
        let stored = read_key_file(&path).unwrap_or_default();
        let plain = keys.decrypt(FILE_NAME, &stored).unwrap_or_default();
        let found = Self::parse(&plain, &path).filter(|key| is_private && key.node == node);

        let is_new = found.is_none();
        let mut key = match found {
            Some(key) => key,
            None => Self {
                id: format!("{ID_PREFIX}{node}"),
                secret: Secret::new(ContentHash(clock::entropy()?).to_string()),
                node,
                file: path.clone(),
                original: None,
            },
        };
        let bytes = keys.encrypt(FILE_NAME, key.line().as_bytes());
        if is_new {
            write_new(&path, &bytes)?;
        } else if !keys.is_current(&stored) {
            // The folder's secret has changed, so store the same key under the new one.
            replace(&path, &path.with_extension("new"), &bytes)?;
        }
        let is_encrypted = keys.current().is_some();
        if is_encrypted {
            // Clients cannot read that file, so they get the plain copy that `publish` writes.
            key.file = std::path::absolute(key.runtime_folder().join(FILE_NAME))?;
            key.original = Some(path);
        }
        Ok((key, is_new))
    }

    /// Writes a plain copy of the key to [`Self::file`], if the key in the data folder is encrypted
    /// and the copy is missing or outdated. Fails if other users could write to the folder of the
    /// copy.
    ///
    /// Some systems empty their runtime folders at a logout, so call this whenever a client asks
    /// for the file.
    pub fn publish(&self) -> io::Result<()> {
        let (Some(original), Some(folder)) = (&self.original, self.file.parent()) else {
            // The file in the data folder is plain, so no copy is needed.
            return Ok(());
        };
        DirBuilder::new()
            .recursive(true)
            .mode(0o700)
            .create(folder)?;
        // Another user may have created that name in a shared folder.
        let metadata = fs::symlink_metadata(folder)?;
        let is_writable_by_others = metadata.mode() & 0o022 != 0;
        if metadata.uid() != fs::metadata(original)?.uid() || is_writable_by_others {
            let why = format!("{} is not a private folder", folder.display());
            return Err(io::Error::new(io::ErrorKind::PermissionDenied, why));
        }
        if read_key_file(&self.file).as_deref() == Some(self.line().as_bytes()) {
            return Ok(());
        }
        write_new(&self.file, self.line().as_bytes())
    }

    /// Removes what [`Self::publish`] has written.
    pub fn withdraw(&self) {
        // Errors are ignored: what stays is private, and is gone after a reboot. A folder that
        // systemd has made is left to systemd.
        if self.original.is_some()
            && fs::remove_file(&self.file).is_ok()
            && process::variable(RUNTIME_DIRECTORY).is_none()
            && let Some(folder) = self.file.parent()
        {
            fs::remove_dir(folder).ok();
        }
    }

    /// Returns the folder for the plain copy: the one that systemd has made for the service, or
    /// else one with an unguessable name in `/dev/shm`, which is in memory. A machine without that
    /// uses its temporary folder, which may be on a disk.
    fn runtime_folder(&self) -> PathBuf {
        if let Some(folder) = process::variable(RUNTIME_DIRECTORY) {
            return folder.into();
        }
        let in_memory = Path::new("/dev/shm");
        let parent = if in_memory.is_dir() {
            in_memory.to_owned()
        } else {
            process::temp_dir()
        };
        // The secret makes the name unguessable. The path gives each copy of a data folder its own
        // name.
        let text = format!("{} {}", self.secret.reveal(), self.file.display());
        let hash = ContentHash::of(text.as_bytes()).to_string();
        parent.join(format!("gossip-cdn-{hash:.16}"))
    }

    /// Returns the content of the plain file: `ID:SECRET` and a line feed.
    fn line(&self) -> String {
        format!("{}:{}\n", self.id, self.secret.reveal())
    }

    /// Reads the key in the file at `path`. Returns `None` if the file is not named [`FILE_NAME`],
    /// cannot be read, or holds something else.
    pub fn read(path: &Path) -> Option<Self> {
        Self::parse(&read_key_file(path)?, path)
    }

    /// Parses what [`Self::line`] returns. `path` is the file that `line` comes from.
    fn parse(line: &[u8], path: &Path) -> Option<Self> {
        let (id, secret) = str::from_utf8(line).ok()?.trim().split_once(':')?;
        if secret.len() != SECRET_LENGTH {
            return None;
        }
        Some(Self {
            id: id.to_owned(),
            secret: Secret::new(secret),
            node: Self::node_of(id)?,
            file: path.to_owned(),
            original: None,
        })
    }

    /// Returns the fingerprint in the id of an admin key, or `None` for the id of any other key.
    pub fn node_of(id: &str) -> Option<NodeId> {
        id.strip_prefix(ID_PREFIX)?.parse().ok()
    }
}

/// Reads up to [`MAX_LENGTH`] bytes of a key file. Returns `None` if that fails, or if `path` is
/// not a regular file that is named [`FILE_NAME`].
fn read_key_file(path: &Path) -> Option<Vec<u8>> {
    if !path.ends_with(FILE_NAME) || !path.is_file() {
        return None;
    }
    let mut bytes = Vec::new();
    let file = File::open(path).ok()?;
    file.take(MAX_LENGTH).read_to_end(&mut bytes).ok()?;
    Some(bytes)
}

/// Writes a file that only this user can read.
fn write_new(path: &Path, bytes: &[u8]) -> io::Result<()> {
    // An existing file may have other permissions, or be a symbolic link.
    remove_if_present(path)?;
    let mut file = File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)?;
    file.write_all(bytes)?;
    file.sync_all()
}
