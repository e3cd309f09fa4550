//! Makes the shared links of an admin key or root key stop working on all nodes when that key is
//! changed.
//!
//! These two keys are not in the ledger, so other nodes cannot see them change. Their links
//! therefore name a random alias of the key. The node stores each alias in its data folder, with a
//! salted hash of the key. If a key is different or missing at the next start, the node revokes its
//! alias in the ledger. The hash is keyed with the data key if the node has the network secret, so
//! that the file cannot confirm a guess of the root key.
//!
//! The ledger knows which aliases stand for the same root key. So a node that gets a new root key
//! also revokes the aliases that other nodes have for the old one, even if they are gone.
//!
//! A restored node has a new admin key, which *inherits* the alias of the old one. So the old links
//! keep working until the new key is changed. The new key also gets an alias of its own, because
//! the old one may have been revoked.

use std::fs;
use std::io;
use std::path::Path;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::admission::NodeCredentials;
use gossip_cdn_protocol::model::encryption::DataKey;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, RootAlias};
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::{KeyId, NEVER, Secret};
use gossip_cdn_runtime::driver::Handle;

use super::RootKey;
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
    pub(crate) root: Option<KeyId>,
    /// The content of the file, for backups.
    pub(crate) stored: String,
}

impl LinkAliases {
    /// Loads the aliases of the current keys, and revokes those of earlier keys. If the disk is
    /// full, the node still starts, and repeats the revocation at its next start.
    ///
    /// An alias is the random id by which shared links name the admin key or the root key that
    /// created them. Revoking it ends those links on all nodes.
    pub async fn renew(
        folder: &Path,
        settings: &Settings,
        credentials: Option<NodeCredentials>,
        driver: &Handle,
    ) -> io::Result<Self> {
        let file = folder.join(FILE_NAME);
        let stored = read(&file)?;

        let data_key = credentials.as_ref().and_then(NodeCredentials::data_key);
        let data_key = data_key.as_ref().map(|signed| &signed.key);
        // New lines are hashed with the current data key, but a stored one may have an earlier key.
        let all_data_keys = credentials.map(|own| own.secrets.data_keys);
        let all_data_keys = Vec::from_iter(all_data_keys.unwrap_or_default());

        // Build the new content of the file: the admin key, its inherited aliases, and the root
        // key.
        let mut current = String::new();
        let mut admin = None;
        if let Some(key) = &settings.admin_key {
            let alias = alias_for_key(&stored, &all_data_keys, &key.id, &key.secret)?;
            current.push_str(&format_line(alias, data_key, &key.id, &key.secret));
            admin = Some(alias);
        }
        current.push_str(&inherited_lines(&stored, admin));
        let mut root = None;
        if let Some(key) = &settings.root_key {
            let mut alias = alias_for_key(&stored, &all_data_keys, &key.id, &key.secret)?;
            // Another node has replaced this key and revoked its alias, but this node still has the
            // key. With no stored lines, `alias_for_key` draws a new alias.
            if is_revoked(driver, alias) {
                alias = alias_for_key("", &all_data_keys, &key.id, &key.secret)?;
            }
            current.push_str(&format_line(alias, data_key, &key.id, &key.secret));
            root = Some(alias);
        }

        let save = async {
            if current != stored {
                let has_root_key = root.is_some();
                revoke_and_save(&file, &stored, &current, has_root_key, driver).await?;
            }
            match (root, &settings.root_key) {
                (Some(alias), Some(key)) => register_root_alias(driver, alias, key).await,
                _ => Ok(()),
            }
        };
        if let Err(error) = save.await {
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

    /// Returns whether the node of the data folder had a root key when it last ran.
    pub fn had_root_key(folder: &Path) -> io::Result<bool> {
        let stored = read(&folder.join(FILE_NAME))?;
        let mut after_admin_key = stored.lines().skip(1);
        Ok(after_admin_key.any(|line| !line.ends_with(INHERITED)))
    }

    /// Returns whether the node of the data folder had the root key `key` when it last ran.
    pub fn had(
        folder: &Path,
        credentials: Option<NodeCredentials>,
        key: &RootKey,
    ) -> io::Result<bool> {
        let stored = read(&folder.join(FILE_NAME))?;
        let data_keys = credentials.map(|own| own.secrets.data_keys);
        let data_keys = Vec::from_iter(data_keys.unwrap_or_default());
        let alias = alias_for_key(&stored, &data_keys, &key.id, &key.secret)?;
        Ok(aliases_in(&stored).any(|stored_alias| stored_alias == alias))
    }

    /// Writes the file of aliases from a backup, whose content is `stored`, into a data folder.
    pub fn import(folder: &Path, stored: &str) -> io::Result<()> {
        if stored.is_empty() {
            return Ok(());
        }
        write(&folder.join(FILE_NAME), stored)
    }

    /// Marks the alias of the old admin key in a restored data folder as inherited, so that its
    /// links keep working under the next admin key.
    ///
    /// An alias is the random id by which shared links name the key that created them.
    pub fn inherit(folder: &Path) -> io::Result<()> {
        let file = folder.join(FILE_NAME);
        let stored = read(&file)?;
        let Some((admin_line, rest)) = stored.split_once('\n') else {
            return Ok(());
        };
        let Some(alias) = alias_in(admin_line) else {
            return Ok(());
        };
        write(&file, &format!("{alias} {INHERITED}\n{rest}"))
    }
}

/// Returns the alias of the admin or root key with that id and secret: the random id by which its
/// shared links name it. The alias is taken from `stored`, the content of the file of aliases, or
/// drawn anew if the key is new or has changed.
fn alias_for_key(
    stored: &str,
    data_keys: &[DataKey],
    id: &str,
    secret: &Secret,
) -> io::Result<KeyId> {
    let new_alias = KeyId(u64::from_be_bytes(clock::random_bytes()?) | LINK_BIT);
    // A line has an alias and a hash of its key, so it matches only if the key is unchanged.
    let stored_alias = aliases_in(stored).find(|alias| {
        // The hash was made with one of the data keys, or without any.
        let mut hashed_with = data_keys.iter().map(Some).chain([None]);
        hashed_with.any(|data_key| stored.contains(&format_line(*alias, data_key, id, secret)))
    });
    Ok(stored_alias.unwrap_or(new_alias))
}

/// Formats the line of a key: its alias, and a hash of the key that is salted with the alias.
fn format_line(alias: KeyId, data_key: Option<&DataKey>, id: &str, secret: &Secret) -> String {
    let text = format!("{alias}:{id}:{}", secret.reveal());
    let hash = match data_key {
        Some(key) => ContentHash(key.keyed_hash("gossip-cdn 2027 alias", &[text.as_bytes()])),
        None => ContentHash::of(text.as_bytes()),
    };
    format!("{alias} {hash}\n")
}

/// Returns those lines of the file of aliases, `stored`, that a restore has marked as inherited.
/// They keep the shared links of earlier admin keys working. Returns no lines if the admin key has
/// changed since the restore; `admin` is the alias of the current one.
fn inherited_lines(stored: &str, admin: Option<KeyId>) -> String {
    let Some(first_line) = stored.lines().next() else {
        return String::new();
    };
    // The first line is that of the admin key. It has the mark only before the first start after a
    // restore.
    let is_just_restored = first_line.ends_with(INHERITED);
    let is_same_admin_key = alias_in(first_line) == admin;

    let mut lines = String::new();
    if is_just_restored || is_same_admin_key {
        for line in stored.lines().filter(|line| line.ends_with(INHERITED)) {
            lines.push_str(line);
            lines.push('\n');
        }
    }
    lines
}

fn aliases_in(content: &str) -> impl Iterator<Item = KeyId> {
    content.lines().filter_map(alias_in)
}

fn alias_in(line: &str) -> Option<KeyId> {
    line.split(' ').next()?.parse().ok()
}

/// Revokes the aliases that are in `old_content` but not in `new_content`, and then saves
/// `new_content`. In this order, a failed revocation is repeated at the next start.
///
/// An alias is the id by which shared links name an admin or root key, so revoking it ends those
/// links.
async fn revoke_and_save(
    file: &Path,
    old_content: &str,
    new_content: &str,
    has_root_key: bool,
    driver: &Handle,
) -> Result<(), Error> {
    for alias in aliases_in(old_content) {
        if aliases_in(new_content).any(|current| current == alias) {
            continue;
        }
        if is_revoked(driver, alias) {
            continue;
        }
        // A node that has dropped the root key ends only its own links.
        let change = if has_root_key {
            LedgerChange::RevokeRootKey(alias)
        } else {
            LedgerChange::RevokeAlias(alias)
        };
        driver.change_ledger(change).await??;
        tracing::warn!(
            "the root key or admin key of the last start is missing or has changed; the old key \
             and its shared links no longer work"
        );
    }
    write(file, new_content).map_err(Error::of_disk)
}

fn is_revoked(driver: &Handle, alias: KeyId) -> bool {
    let access = driver.access();
    access.is_ok_and(|access| access.ledger().is_revoked(alias, NEVER))
}

/// Records in the ledger that `alias` stands for the root key `key`, unless it has that already.
/// The ledger gets only a fingerprint of the key.
async fn register_root_alias(driver: &Handle, alias: KeyId, key: &RootKey) -> Result<(), Error> {
    if driver.access()?.ledger().root_alias(alias).is_some() {
        return Ok(());
    }
    let text = format!("{}:{}", key.id, key.secret.reveal());
    let hash = blake3::derive_key("gossip-cdn 2027 fingerprint of a root key", text.as_bytes());
    let first_bytes: [u8; 8] = hash.first_chunk().copied().unwrap_or_default();
    let root = RootAlias {
        fingerprint: KeyId(u64::from_be_bytes(first_bytes)),
        since: driver.now(),
    };
    let change = LedgerChange::AddRootAlias(alias, root);
    Ok(driver.change_ledger(change).await??)
}

/// Reads the file of aliases. A missing file counts as empty.
fn read(file: &Path) -> io::Result<String> {
    match fs::read_to_string(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(String::new()),
        result => result,
    }
}

fn write(file: &Path, content: &str) -> io::Result<()> {
    let temporary = file.with_extension("new");
    gossip_cdn_platform::file::replace(file, &temporary, content.as_bytes())?;
    Ok(())
}
