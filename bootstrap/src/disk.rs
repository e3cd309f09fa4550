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

use crate::registry::{Saved, Unsaved};

/// Node id -> JSON of [`Saved`].
const MEMBERS: TableDefinition<&[u8; 16], &str> = TableDefinition::new("members_v1");
/// `cluster` and `format` as text, `key` in 32 bytes, and `founder` in 16 bytes once a founder was
/// named.
const META: TableDefinition<&str, &[u8]> = TableDefinition::new("meta_v1");
/// The format written by this release.
const FORMAT: &str = "1";
/// A small cache is enough, because the whole registry is in memory anyway. redb's default is 1
/// GiB.
const CACHE_BYTES: usize = 4 << 20;

/// Why the registry in a folder cannot be opened. The texts are for operators.
#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    /// The folder cannot be made.
    #[error("cannot create the data folder: {0}; choose another folder")]
    Folder(io::Error),
    /// Another process has it open.
    #[error("another bootstrap node uses this folder; stop it or choose another folder")]
    Locked,
    /// A later release wrote it, in this format.
    #[error(
        "the member registry has format {0}, but this release reads format {FORMAT}; use a newer \
         release or another folder"
    )]
    NewerFormat(String),
    /// It belongs to this other cluster.
    #[error(
        "the member registry belongs to the cluster {0:?}; start with --cluster {0:?} or choose \
         another folder"
    )]
    OtherCluster(String),
    /// It cannot be read.
    #[error(
        "the member registry cannot be opened: {0}; restore the folder from a backup or choose \
         another one"
    )]
    Broken(BoxedError),
}

impl From<BoxedError> for OpenError {
    fn from(fault: BoxedError) -> Self {
        Self::Broken(fault)
    }
}

/// What is wrong with the database or with a row in it.
#[derive(Debug)]
pub struct BoxedError(String);

impl<E: std::error::Error> From<E> for BoxedError {
    fn from(error: E) -> Self {
        Self(error.to_string())
    }
}

impl fmt::Display for BoxedError {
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
pub struct Found {
    /// The key from which the id of this bootstrap node is made.
    pub key: [u8; 32],
    /// The members.
    pub members: Vec<Saved>,
    /// The member that was named to found the message history.
    pub founder: Option<NodeId>,
}

impl Disk {
    /// Opens the registry in `dir`, or makes one with `fresh_key`.
    pub fn open(
        dir: &Path,
        cluster: &str,
        fresh_key: [u8; 32],
    ) -> Result<(Self, Found), OpenError> {
        fs::create_dir_all(dir).map_err(OpenError::Folder)?;
        let database = match Database::builder()
            .set_cache_size(CACHE_BYTES)
            .create(dir.join("registry.redb"))
        {
            Ok(database) => database,
            Err(DatabaseError::DatabaseAlreadyOpen) => return Err(OpenError::Locked),
            Err(error) => return Err(OpenError::Broken(error.into())),
        };
        let disk = Self { database };
        disk.found(cluster, fresh_key)?;
        let [format, of_cluster] = [disk.meta("format")?, disk.meta("cluster")?]
            .map(|text| String::from_utf8_lossy(&text).into_owned());
        if format != FORMAT {
            return Err(OpenError::NewerFormat(format));
        }
        if of_cluster != cluster {
            return Err(OpenError::OtherCluster(of_cluster));
        }
        let found = disk.read()?;
        Ok((disk, found))
    }

    /// Writes all or nothing, and returns when it is durable. It blocks.
    pub fn write(&self, unsaved: &Unsaved) -> Result<(), BoxedError> {
        let transaction = self.database.begin_write()?;
        if let Some(founder) = unsaved.founder {
            transaction
                .open_table(META)?
                .insert("founder", founder.0.as_bytes().as_slice())?;
        }
        {
            let mut table = transaction.open_table(MEMBERS)?;
            for (id, row) in &unsaved.members {
                match row {
                    Some(saved) => {
                        _ = table.insert(id.0.as_bytes(), serde_json::to_string(saved)?.as_str())?
                    }
                    None => _ = table.remove(id.0.as_bytes())?,
                }
            }
        }
        transaction.commit()?;
        Ok(())
    }

    /// Gives a new registry its cluster and its key.
    fn found(&self, cluster: &str, key: [u8; 32]) -> Result<(), BoxedError> {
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

    /// A value of [`META`]; empty if there is none.
    fn meta(&self, name: &str) -> Result<Vec<u8>, BoxedError> {
        let table = self.database.begin_read()?.open_table(META)?;
        Ok(table
            .get(name)?
            .map(|value| value.value().to_vec())
            .unwrap_or_default())
    }

    fn read(&self) -> Result<Found, BoxedError> {
        let founder = self.meta("founder")?;
        let founder = if founder.is_empty() {
            None
        } else {
            Some(NodeId(Uuid::from_slice(&founder)?))
        };
        let mut members = Vec::new();
        for row in self.database.begin_read()?.open_table(MEMBERS)?.iter()? {
            members.push(serde_json::from_slice(row?.1.value().as_bytes())?);
        }
        Ok(Found {
            key: self.meta("key")?.as_slice().try_into()?,
            members,
            founder,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_registry_keeps_its_key_and_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        drop(Disk::open(dir.path(), "a", [1; 32]).unwrap());
        let (disk, found) = Disk::open(dir.path(), "a", [2; 32]).unwrap();
        assert_eq!(found.key, [1; 32]);
        assert!(matches!(
            Disk::open(dir.path(), "a", [3; 32]),
            Err(OpenError::Locked)
        ));
        assert_eq!(found.founder, None);
        let founder = Some(NodeId::from_public_key(&[1; 32]));
        disk.write(&Unsaved {
            founder,
            ..Unsaved::default()
        })
        .unwrap();
        drop(disk);
        assert_eq!(
            Disk::open(dir.path(), "a", [2; 32]).unwrap().1.founder,
            founder
        );
        assert!(
            matches!(Disk::open(dir.path(), "b", [3; 32]), Err(OpenError::OtherCluster(found)) if found == "a")
        );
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
        assert!(matches!(
            Disk::open(dir.path(), "a", [1; 32]),
            Err(OpenError::Broken(_))
        ));
    }
}
