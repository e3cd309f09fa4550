//! Makes the shared links of an admin key or root key stop working on all nodes when that key is changed.
//!
//! These two keys are not in the ledger, so other nodes cannot see them change. Their links therefore name a random
//! alias of the key. The node stores each alias in its data folder, with a salted hash of the key. If a key is different
//! or missing at the next start, the node revokes its alias in the ledger.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::LINK_BIT;
use gossip_cdn_protocol::model::grant::{KeyId, Secret};
use gossip_cdn_runtime::driver::Handle;
use gossip_cdn_server::clock;

use crate::{Error, Settings};

/// The file in the data folder. Each line has an alias and a hash.
const FILE_NAME: &str = "link-aliases";

/// The ids by which shared links name this node's admin key and root key; `None` if the node has no such key.
#[derive(Debug, Clone, Copy, Default)]
pub struct LinkAliases {
    pub(super) admin: Option<KeyId>,
    pub(super) root: Option<KeyId>,
}

impl LinkAliases {
    /// Loads the aliases of the current keys, and revokes those of earlier keys. If the disk is full, the node still
    /// starts, and repeats the revocation at its next start.
    pub async fn renew(folder: &Path, settings: &Settings, driver: &Handle) -> io::Result<Self> {
        let file = folder.join(FILE_NAME);
        let stored = fs::read_to_string(&file).or_else(|error| if file.exists() { Err(error) } else { Ok(String::new()) })?;
        let aliases = || stored.lines().filter_map(|line| line.split(' ').next()?.parse::<KeyId>().ok());
        let mut current = String::new();
        let mut alias_of = |id: &str, secret: &Secret| -> io::Result<KeyId> {
            let line = |alias: KeyId| format!("{alias} {}\n", blake3::hash(format!("{alias}:{id}:{}", secret.reveal()).as_bytes()));
            let fresh = KeyId(u64::from_be_bytes(clock::random_bytes()?) | LINK_BIT);
            let alias = aliases().find(|alias| stored.contains(&line(*alias))).unwrap_or(fresh);
            current += &line(alias);
            Ok(alias)
        };
        let admin = settings.admin_key.as_ref().map(|key| alias_of(&key.id, &key.secret)).transpose()?;
        let root = settings.root_key.as_ref().map(|key| alias_of(&key.id, &key.secret)).transpose()?;
        let replaced = aliases().filter(|alias| ![admin, root].contains(&Some(*alias))).collect();
        if current != stored
            && let Err(error) = replace(&file, &current, replaced, driver).await
        {
            tracing::warn!("cannot save {}, so the shared links of a changed key may keep working: {error:?}", file.display());
        }
        Ok(Self { admin, root })
    }
}

/// Revokes the replaced aliases, and only then removes them from the file.
async fn replace(file: &Path, content: &str, replaced: Vec<KeyId>, driver: &Handle) -> Result<(), Error> {
    for id in replaced {
        driver.change_ledger(LedgerChange::RevokeAlias(id)).await??;
        tracing::warn!(
            "the root key or admin key of the last start is missing or has changed; the old key and its shared links no longer work"
        );
    }
    let write = || {
        let draft = file.with_extension("new");
        let mut written = File::options().write(true).create(true).truncate(true).mode(0o600).open(&draft)?;
        written.write_all(content.as_bytes())?;
        written.sync_all()?;
        fs::rename(draft, file)
    };
    write().map_err(Error::of_disk)
}
