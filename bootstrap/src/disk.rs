//! Persists the bootstrap node's member list (the registry) in `DIR/registry.redb`, so that it
//! survives a restart.
//!
//! 1. A member's registration is on disk before the bootstrap node responds to that member. If the
//!    disk fails, the bootstrap node continues from memory and reports that it is not ready.
//! 2. The folder must belong to this cluster and have a format that this release supports. Any
//!    other folder is refused and left untouched.

use std::path::Path;
use std::{fmt, fs, io};

use gossip_cdn_protocol::NodeId;
use redb::{
    Database, DatabaseError, ReadableDatabase, ReadableTable, ReadableTableMetadata,
    TableDefinition,
};
use uuid::Uuid;

use crate::registry::{SavedMember, UnsavedChanges};

/// Node id -> JSON of [`SavedMember`].
const MEMBERS: TableDefinition<&[u8; 16], &str> = TableDefinition::new("members_v1");
/// The registry's own settings: `cluster` and `format` as text, `key` in 32 bytes, and `founder` in
/// 16 bytes once a founder was chosen.
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta_v1");
/// The format written by this release.
const FORMAT: &str = "1";
/// A small cache is enough, because the whole registry is in memory anyway. redb's default is 1
/// GiB.
const CACHE_BYTES: usize = 4 << 20;

/// Why the registry in a folder cannot be opened. The texts are for operators.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The folder cannot be created.
    #[error("cannot create the data folder: {0}; choose another folder")]
    Folder(io::Error),
    /// Another process has the registry open.
    #[error("another bootstrap node uses this folder; stop it or choose another folder")]
    Locked,
    /// A later release wrote the registry, in this format.
    #[error(
        "the member registry has format {0}, but this release reads format {FORMAT}; use a newer \
         release or another folder"
    )]
    NewerFormat(String),
    /// The registry belongs to this other cluster.
    #[error(
        "the member registry belongs to the cluster {0:?}; start with --cluster {0:?} or choose \
         another folder"
    )]
    OtherCluster(String),
    /// The registry cannot be read.
    #[error(
        "the member registry cannot be opened: {0}; restore the folder from a backup or choose \
         another one"
    )]
    Broken(DiskError),
}

impl From<DiskError> for OpenError {
    fn from(error: DiskError) -> Self {
        Self::Broken(error)
    }
}

/// The message of an error from the database, or from decoding one of its rows.
#[derive(Debug)]
pub struct DiskError(String);

impl<E: std::error::Error> From<E> for DiskError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl fmt::Display for DiskError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// The open registry file.
#[derive(Debug)]
pub struct Disk {
    database: Database,
}

/// The contents of the registry on disk.
#[derive(Debug)]
pub struct Contents {
    /// The key from which the id of this bootstrap node is derived.
    pub key: [u8; 32],
    /// The members.
    pub members: Vec<SavedMember>,
    /// The member that was chosen to create the log.
    pub founder: Option<NodeId>,
}

impl Disk {
    /// Opens the registry in `dir` and reads its contents. If there is none, creates one that has
    /// `fresh_key` as its key.
    pub fn open(
        dir: &Path,
        cluster: &str,
        fresh_key: [u8; 32],
    ) -> Result<(Self, Contents), OpenError> {
        fs::create_dir_all(dir).map_err(OpenError::Folder)?;
        let opened = Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create(dir.join("registry.redb"));
        let disk = match opened {
            Ok(database) => Self { database },
            Err(DatabaseError::DatabaseAlreadyOpen) => return Err(OpenError::Locked),
            Err(error) => return Err(OpenError::Broken(error.into())),
        };
        disk.initialize_if_empty(cluster, fresh_key)?;

        let stored_format = String::from_utf8_lossy(&disk.meta("format")?).into_owned();
        let stored_cluster = String::from_utf8_lossy(&disk.meta("cluster")?).into_owned();
        if stored_format != FORMAT {
            return Err(OpenError::NewerFormat(stored_format));
        }
        if stored_cluster != cluster {
            return Err(OpenError::OtherCluster(stored_cluster));
        }

        let contents = disk.read()?;
        Ok((disk, contents))
    }

    /// Writes the changes in one transaction, and blocks until they are durable.
    pub fn write(&self, unsaved: &UnsavedChanges) -> Result<(), DiskError> {
        let transaction = self.database.begin_write()?;
        if let Some(founder) = unsaved.founder {
            transaction
                .open_table(META)?
                .insert("founder", founder.0.as_bytes().as_slice())?;
        }
        {
            let mut table = transaction.open_table(MEMBERS)?;
            for (id, row) in &unsaved.members {
                if let Some(member) = row {
                    let json = serde_json::to_string(member)?;
                    table.insert(id.0.as_bytes(), json.as_str())?;
                } else {
                    table.remove(id.0.as_bytes())?;
                }
            }
        }
        transaction.commit()?;
        Ok(())
    }

    /// Stores the format, the cluster and the key in a new registry. Leaves an existing registry
    /// unchanged.
    fn initialize_if_empty(&self, cluster: &str, key: [u8; 32]) -> Result<(), DiskError> {
        let transaction = self.database.begin_write()?;
        {
            let mut meta = transaction.open_table(META)?;
            if !meta.is_empty()? {
                return Ok(());
            }
            meta.insert("format", FORMAT.as_bytes())?;
            meta.insert("cluster", cluster.as_bytes())?;
            meta.insert("key", key.as_slice())?;
            transaction.open_table(MEMBERS)?;
        }
        transaction.commit()?;
        Ok(())
    }

    /// Returns the value of `name` in [`META`], or no bytes if it has none.
    fn meta(&self, name: &str) -> Result<Vec<u8>, DiskError> {
        let table = self.database.begin_read()?.open_table(META)?;
        Ok(table
            .get(name)?
            .map(|value| value.value().to_vec())
            .unwrap_or_default())
    }

    /// Reads the whole registry.
    fn read(&self) -> Result<Contents, DiskError> {
        let founder_bytes = self.meta("founder")?;
        let founder = if founder_bytes.is_empty() {
            None
        } else {
            Some(NodeId(Uuid::from_slice(&founder_bytes)?))
        };

        let mut members = Vec::new();
        for row in self.database.begin_read()?.open_table(MEMBERS)?.iter()? {
            let (_id, json) = row?;
            members.push(serde_json::from_slice(json.value().as_bytes())?);
        }
        Ok(Contents {
            key: self.meta("key")?.as_slice().try_into()?,
            members,
            founder,
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn a_registry_keeps_its_key_and_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        drop(Disk::open(dir.path(), "a", [1; 32]).unwrap());
        let (disk, found) = Disk::open(dir.path(), "a", [2; 32]).unwrap();
        assert_eq!(found.key, [1; 32]);
        assert_matches!(Disk::open(dir.path(), "a", [3; 32]), Err(OpenError::Locked));
        assert_eq!(found.founder, None);
        let founder = Some(NodeId::from_public_key(&[1; 32]));
        disk.write(&UnsavedChanges {
            founder,
            ..UnsavedChanges::default()
        })
        .unwrap();
        drop(disk);
        assert_eq!(
            Disk::open(dir.path(), "a", [2; 32]).unwrap().1.founder,
            founder
        );
        assert_matches!(Disk::open(dir.path(), "b", [3; 32]), Err(OpenError::OtherCluster(found)) if found == "a");
    }

    #[test]
    fn a_registry_of_a_newer_format_is_left_untouched() {
        let dir = tempfile::tempdir().unwrap();
        let (disk, _) = Disk::open(dir.path(), "a", [1; 32]).unwrap();
        let transaction = disk.database.begin_write().unwrap();
        transaction
            .open_table(META)
            .unwrap()
            .insert("format", b"2".as_slice())
            .unwrap();
        transaction.commit().unwrap();
        drop(disk);
        let error = Disk::open(dir.path(), "a", [1; 32]).unwrap_err();
        assert!(
            matches!(&error, OpenError::NewerFormat(found) if found == "2"),
            "{error}"
        );
    }

    #[test]
    fn a_file_that_is_no_registry_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(
            dir.path().join("registry.redb"),
            "not a database, but long enough to be looked at",
        )
        .unwrap();
        assert_matches!(
            Disk::open(dir.path(), "a", [1; 32]),
            Err(OpenError::Broken(_))
        );
    }
}
