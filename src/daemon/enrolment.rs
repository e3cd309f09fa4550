//! Opens the data folder, and decides which network the node belongs to.
//!
//! | a new folder, and in the configuration | the node |
//! |---|---|
//! | the network secret and peers | joins their network, or founds one with them (`founding`) |
//! | an invitation | joins that network |
//! | a secret without peers, a root key, or `--closed` | founds a closed network alone |
//! | none of these | is open |
//!
//! 1. A folder of a closed network stays in that network. The configuration decides which key of
//!    that network counts.
//! 2. A node with a root key or a secret never runs in an open network.
//! 3. Only `--closed` and an invitation move a folder out of an open network. A root key does not,
//!    because it may be in the environment by accident, and the move cannot be undone.
//! 4. A folder does not count as new for founding if the node's disks have files (`disks`).

mod disks;
mod founding;
mod repair;
pub(crate) mod second_network;
pub(crate) mod state_file;
mod waiting_room;

use std::net::TcpListener;
use std::path::Path;

use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::admission::founding::Plan;
use gossip_cdn_protocol::model::admission::{Configured, Enrolment, OwnerKey};
use gossip_cdn_protocol::{Member, NetworkId};
use gossip_cdn_service::readiness::joining::JoinState;
use gossip_cdn_store::{Identity, OpenError, Options, Owner, Store, Writer, set_aside};
use tokio::task::spawn_blocking;

use self::state_file::StateFile;
use crate::config::{NodeConfig, Secrets};
use crate::{Announcer, StartError};

/// A start whose store is not open yet.
struct Opening<'a> {
    config: &'a NodeConfig,
    dir: &'a Path,
    state_file: &'a StateFile,
    listener: &'a TcpListener,
    announcer: &'a mut Announcer,
    /// The node's key, if it needs a new one.
    fresh_key: [u8; 32],
}

/// Opens the folder. While the node waits for its peers, it answers on the listener.
pub(super) async fn open(
    config: &NodeConfig,
    dir: &Path,
    state_file: &StateFile,
    listener: &TcpListener,
    announcer: &mut Announcer,
) -> Result<(Store, Writer), StartError> {
    if !dir.exists() {
        // An unmounted disk looks the same.
        tracing::info!(dir = %dir.display(), "no data folder was found; starting as a new node");
    }
    set_aside::resume(dir).map_err(|source| OpenError::Io {
        path: dir.to_owned(),
        source,
    })?;
    let mut opening = Opening {
        config,
        dir,
        state_file,
        listener,
        announcer,
        fresh_key: clock::entropy()?,
    };
    let opened = match Box::pin(opening.open()).await {
        Err(StartError::Store(error @ OpenError::Database { .. })) => {
            Box::pin(opening.set_aside(error)).await?;
            Box::pin(opening.open()).await
        }
        opened => opened,
    }?;
    check_credentials(config, &opened.0.identity())?;
    disks::attach(config, &opened.0).await?;
    Ok(opened)
}

impl Opening<'_> {
    async fn open(&mut self) -> Result<(Store, Writer), StartError> {
        let config = self.config;
        let earlier = self.earlier_owner().await?;
        let entry = match &config.secrets {
            Some(secrets) => Some(self.entry_with_secret(secrets, earlier.as_ref()).await?),
            None => entry(config, Store::is_new(self.dir))?,
        };
        let founds = entry.as_ref().map_or(
            config.found || config.named_bootstraps().is_empty(),
            |entry| matches!(entry, Enrolment::Found(_)),
        );
        if founds && earlier.is_some() {
            return Err(disks::refusal_to_found());
        }
        let options = Options {
            cluster: config.cluster.clone(),
            cache_bytes: config.cache_bytes,
            reserve: config.reserve,
            space: config.space,
            fresh_key: self.fresh_key,
            new_key: config.new_key,
            entry,
            refuses_open_folder: (config.key.is_some() || config.secrets.is_some())
                && !config.closed
                && !matches!(config.join, Some(Ok(_))),
        };
        let opened = open_store(config, self.dir, options).await?;
        self.end_waiting(&opened.0.identity())?;
        Ok(opened)
    }

    async fn entry_with_secret(
        &mut self,
        secrets: &Secrets,
        earlier: Option<&Owner>,
    ) -> Result<Enrolment, StartError> {
        let secret = secrets.current.clone();
        let has_peers = !self.config.peers.is_empty();
        let is_new =
            Store::is_new(self.dir) || matches!(self.state_file.state(), JoinState::Waiting(_));
        let in_network = |network| {
            Some(Plan {
                network,
                voters: Vec::new(),
            })
        };
        let (plan, entrances) = match secret.network_of_guest() {
            Some(_) if is_new && !has_peers => {
                return Err(StartError::Config(
                    "the secret of a guest needs --peers: set the list that `gossip-cdn secret` \
                     prints"
                        .into(),
                ));
            }
            Some(network) => (in_network(network), Vec::new()),
            None if earlier.is_some_and(|owner| !has_peers || owner.network.is_none()) => {
                return Err(disks::refusal_to_found());
            }
            None if !has_peers => (in_network(new_network_id()?), Vec::new()),
            None if !is_new => (None, Vec::new()),
            None => {
                let waiting = self.begin_waiting()?;
                self.fresh_key = waiting.key.to_bytes();
                let (plan, entrances) = match earlier.and_then(|owner| owner.network) {
                    Some(network) => self.await_network(network, &secret).await?,
                    None => self.find_network(waiting, &secret).await?,
                };
                (Some(plan), entrances)
            }
        };
        Ok(Enrolment::Configured(Box::new(Configured {
            secret,
            old_secret: secrets.old.clone(),
            plan,
            entrances,
        })))
    }
}

fn new_network_id() -> Result<NetworkId, StartError> {
    Ok(NetworkId::new(crate::wall().0, clock::entropy()?))
}

/// The other members of a closed network that the node has met. The old identity of a restored node
/// is not one of them while it has only the entry of incarnation 0 that the restore has made.
pub(super) fn known_members(store: &Store) -> Result<Vec<Member>, StartError> {
    let me = store.identity().id;
    let mut members = store.members().map_err(StartError::Unreadable)?;
    members.retain(|member| member.id != me && member.proof.is_some() && member.incarnation > 0);
    Ok(members)
}

async fn open_store(
    config: &NodeConfig,
    dir: &Path,
    options: Options,
) -> Result<(Store, Writer), StartError> {
    let dir = dir.to_owned();
    let opened = spawn_blocking(move || Store::open(&dir, options))
        .await
        .map_err(std::io::Error::other)?;
    let source = config
        .key
        .as_ref()
        .map_or("the network secret".to_owned(), |key| {
            format!("the key in {}", key.source)
        });
    match opened {
        Err(error @ OpenError::OpenNetwork) => Err(StartError::Config(format!(
            "{source} locks this node, but {error}; choose an empty folder with --data, or remove \
             the key to stay open, or start once with --closed (or with the command from \
             `gossip-cdn invite`) to move this node and its data into a closed network"
        ))),
        opened => Ok(opened?),
    }
}

/// How a node without the secret enters a closed network, if at all.
fn entry(config: &NodeConfig, is_new: bool) -> Result<Option<Enrolment>, StartError> {
    let invitation = match (&config.join, &config.key) {
        (Some(Ok(invitation)), _) => Some(invitation.clone()),
        (Some(Err(error)), _) if is_new => return Err(StartError::Config(error.to_string())),
        (Some(_), _) => None,
        (None, _) if is_new && !config.peers.is_empty() => {
            let remedy = "set GOSSIP_CDN_SECRET to what `gossip-cdn secret` prints at a member, \
                          or to a new one for a new network";
            return Err(StartError::Config(format!(
                "--peers needs the network secret: {remedy}"
            )));
        }
        (None, Some(key)) if is_new && !config.closed && !config.named_bootstraps().is_empty() => {
            return Err(StartError::Config(format!(
                "the key in {} locks this node, but --bootstrap leads to a network that anybody \
                 can join; remove --bootstrap to create a private network, use --peers or --join \
                 to join one, or remove the key",
                key.source
            )));
        }
        (None, _) if config.locks() => {
            return Ok(Some(Enrolment::Found(OwnerKey::of_founder(
                clock::entropy()?,
                new_network_id()?,
            ))));
        }
        (None, _) => None,
    };
    Ok(invitation.map(Enrolment::Invited))
}

/// Refuses a `--join` that cannot be used, unless the node has joined already. Warns if the node
/// needs a new invitation, or still accepts the old network secret.
fn check_credentials(config: &NodeConfig, identity: &Identity) -> Result<(), StartError> {
    let Some(credentials) = &identity.node_credentials else {
        if !config.peers.is_empty() {
            return Err(StartError::Config(
                "--peers is for closed networks, and this node is open: use --bootstrap instead"
                    .into(),
            ));
        }
        return config
            .join
            .clone()
            .transpose()
            .map(|_| ())
            .map_err(|error| StartError::Config(error.to_string()));
    };
    if !identity.is_admitted() {
        tracing::warn!(
            "this node's key has changed, and the network does not recognise the new key: restart \
             the node with the network secret or a new invitation (--join)"
        );
    }
    if credentials.former.is_some() {
        tracing::warn!(
            "the old network secret still counts for known members; remove GOSSIP_CDN_OLD_SECRET \
             when all nodes have the new one"
        );
    }
    Ok(())
}
