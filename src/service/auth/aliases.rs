//! Makes the shared links of an admin key or root key stop working on all nodes when that key is
//! changed.
//!
//! These two keys are not in the ledger, so other nodes cannot see them change. Their links
//! therefore name a random alias of the key. The node stores each alias in its data folder, with a
//! salted hash of the key. If a key is different or missing at the next start, the node revokes its
//! alias in the ledger.
//!
//! A restored node has a new admin key, which *inherits* the alias of the old one. So the old links
//! keep working until the new key is changed. The new key also gets an alias of its own, because
//! the old one may have been revoked.

use std::fs;
use std::io;
use std::path::Path;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::{KeyId, Secret};
use gossip_cdn_runtime::driver::Handle;

use crate::{Error, Settings};

/// The file in the data folder. Each line has an alias and a hash. The admin key comes first,
/// followed by the aliases that it has inherited.
const FILE_NAME: &str = "link-aliases";
/// Stands in place of the hash in the line of an inherited alias.
const INHERITED: &str = "inherited";

/// The ids by which shared links name this node's admin key and root key; `None` if the node has no
/// such key.
#[derive(Debug, Clone, Default)]
pub struct LinkAliases {
    pub(super) admin: Option<KeyId>,
    pub(super) root: Option<KeyId>,
    /// The content of the file, for backups.
    pub(crate) stored: String,
}

impl LinkAliases {
    /// Loads the aliases of the current keys, and revokes those of earlier keys. If the disk is
    /// full, the node still starts, and repeats the revocation at its next start.
    pub async fn renew(folder: &Path, settings: &Settings, driver: &Handle) -> io::Result<Self> {
        let file = folder.join(FILE_NAME);
        let stored = read(&file)?;
        let aliases = || stored.lines().filter_map(alias_in);
        let line_of = |id: &str, secret: &Secret| -> io::Result<(KeyId, String)> {
            let line = |alias: KeyId| {
                format!(
                    "{alias} {}\n",
                    blake3::hash(format!("{alias}:{id}:{}", secret.reveal()).as_bytes())
                )
            };
            let fresh = KeyId(u64::from_be_bytes(clock::random_bytes()?) | LINK_BIT);
            let alias = aliases()
                .find(|alias| stored.contains(&line(*alias)))
                .unwrap_or(fresh);
            Ok((alias, line(alias)))
        };
        let (admin, admin_line) = settings
            .admin_key
            .as_ref()
            .map(|key| line_of(&key.id, &key.secret))
            .transpose()?
            .unzip();
        let (root, root_line) = settings
            .root_key
            .as_ref()
            .map(|key| line_of(&key.id, &key.secret))
            .transpose()?
            .unzip();
        let keeps_inherited = stored
            .lines()
            .next()
            .is_some_and(|first| first.ends_with(INHERITED) || alias_in(first) == admin);
        let inherited = stored
            .lines()
            .filter(|line| keeps_inherited && line.ends_with(INHERITED))
            .map(|line| format!("{line}\n"));
        let current: String = admin_line
            .into_iter()
            .chain(inherited)
            .chain(root_line)
            .collect();
        let replaced = aliases()
            .filter(|alias| current.lines().all(|line| alias_in(line) != Some(*alias)))
            .collect();
        if current != stored
            && let Err(error) = replace(&file, &current, replaced, driver).await
        {
            tracing::warn!(
                "cannot save {}, so the shared links of a changed key may keep working: {error:?}",
                file.display()
            );
        }
        Ok(Self {
            admin,
            root,
            stored: current,
        })
    }

    /// Puts the file from a backup into a data folder.
    pub fn import(folder: &Path, stored: &str) -> io::Result<()> {
        if stored.is_empty() {
            Ok(())
        } else {
            write(&folder.join(FILE_NAME), stored)
        }
    }

    /// Lets the next admin key of a restored folder inherit the alias of the last one.
    pub fn inherit(folder: &Path) -> io::Result<()> {
        let file = folder.join(FILE_NAME);
        let stored = read(&file)?;
        let Some((alias, rest)) = stored
            .split_once('\n')
            .and_then(|(first, rest)| Some((alias_in(first)?, rest)))
        else {
            return Ok(());
        };
        write(&file, &format!("{alias} {INHERITED}\n{rest}"))
    }
}

fn alias_in(line: &str) -> Option<KeyId> {
    line.split(' ').next()?.parse().ok()
}

/// Revokes the replaced aliases, and only then removes them from the file.
async fn replace(
    file: &Path,
    content: &str,
    replaced: Vec<KeyId>,
    driver: &Handle,
) -> Result<(), Error> {
    for id in replaced {
        driver
            .change_ledger(LedgerChange::RevokeAlias(id))
            .await??;
        tracing::warn!(
            "the root key or admin key of the last start is missing or has changed; the old key \
             and its shared links no longer work"
        );
    }
    write(file, content).map_err(Error::of_disk)
}

fn read(file: &Path) -> io::Result<String> {
    fs::read_to_string(file).or_else(|error| {
        if error.kind() == io::ErrorKind::NotFound {
            Ok(String::new())
        } else {
            Err(error)
        }
    })
}

fn write(file: &Path, content: &str) -> io::Result<()> {
    gossip_cdn_platform::file::replace(file, &file.with_extension("new"), content.as_bytes())
        .map(drop)
}
