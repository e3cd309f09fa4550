//! Opens the data folder, and decides which network the node belongs to.
//!
//! | a new folder, and in the configuration | the node |
//! |---|---|
//! | the network secret and peers | joins their network, or founds one with them (`founding`) |
//! | an invitation | joins that network |
//! | a secret without peers, a root key, or `--closed` | founds a closed network alone |
//! | none of these | is open, if that is on purpose (`openness`) |
//!
//! 1. A folder of a closed network stays in that network. The configuration decides which key of
//!    that network counts.
//! 2. A node with a root key or a secret never runs in an open network.
//! 3. Only `--closed` and an invitation move a folder out of an open network. A root key does not,
//!    because it may be in the environment by accident, and the move cannot be undone. A folder
//!    with files also takes `--old-blobs`, because their links would stop working.
//! 4. A folder does not count as new for founding if the node's disks have files (`disks`).
//! 5. With a secret that does not open the folder, the node stops and changes nothing, unless the
//!    members of its network have that secret (`rejoining`).

mod disks;
mod founding;
mod neighbours;
pub(crate) mod openness;
mod rejoining;
mod repair;
pub(crate) mod second_network;
pub(crate) mod state_file;
mod waiting_room;

use std::path::Path;

use gossip_cdn_platform::clock;
use gossip_cdn_platform::net::Listener;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::model::admission::founding::Plan;
use gossip_cdn_protocol::model::admission::{Configured, Enrolment, OwnerKey};
use gossip_cdn_protocol::model::trash::TrashPeriod;
use gossip_cdn_protocol::{ContentHash, Member, NetworkId};
use gossip_cdn_service::readiness::joining::{JoinState, Waiting};
use gossip_cdn_store::{Identity, OpenError, Options, Owner, Store, Writer, set_aside};

use self::state_file::StateFile;
use crate::config::{NodeConfig, Secrets};
use crate::{Announcer, StartError};

/// The state of a starting node until its store is open.
struct Opening<'a> {
    config: &'a NodeConfig,
    dir: &'a Path,
    state_file: &'a StateFile,
    listener: &'a Listener,
    announcer: &'a mut Announcer,
    /// The node's key, if it needs a new one.
    fresh_key: [u8; 32],
    /// With a secret, `fresh_key` follows from this: see [`Waiting::key`].
    seed: ContentHash,
}

/// Fails if the data folder `dir` is new, and its node would be open or found a network by
/// accident. Creates nothing.
pub(super) fn check_if_new(config: &NodeConfig, dir: &Path) -> Result<(), StartError> {
    if !Store::is_new(dir) {
        return Ok(());
    }
    if config.founds_if_empty() {
        neighbours::check_before_founding(config, dir)?;
    }
    openness::check_new(config)
}

/// Opens the store in the data folder `dir`. If its database is damaged, tries to set it aside and
/// join again as a new node. While the node waits for its peers, it answers on `listener`.
///
/// Puts the store into `opened` as soon as it is open, so that the caller can ask it for the cause
/// of a later error.
pub(super) async fn open(
    config: &NodeConfig,
    dir: &Path,
    state_file: &StateFile,
    listener: &Listener,
    announcer: &mut Announcer,
    opened: &mut Option<Store>,
) -> Result<(Store, Writer), StartError> {
    if !dir.exists() {
        // This is logged because the cause may be a disk that is not mounted.
        tracing::info!(dir = %dir.display(), "no data folder was found; starting as a new node");
    }
    // An earlier start may have crashed while it was setting a damaged database aside.
    set_aside::resume(dir).map_err(|source| OpenError::Io {
        path: dir.to_owned(),
        source,
    })?;

    let seed = ContentHash(clock::entropy()?);
    let mut opening = Opening {
        config,
        dir,
        state_file,
        listener,
        announcer,
        fresh_key: match &config.secrets {
            Some(secrets) => Waiting::key(seed, &secrets.current),
            None => seed.0,
        },
        seed,
    };
    let (store, writer) = match Box::pin(opening.open()).await {
        Err(StartError::Store(error @ OpenError::Database { .. })) => {
            Box::pin(opening.set_aside(error)).await?;
            Box::pin(opening.open()).await?
        }
        Err(StartError::Store(error @ OpenError::WrongSecret { .. })) => {
            Box::pin(opening.rejoin(error)).await?;
            Box::pin(opening.open()).await?
        }
        result => result?,
    };
    *opened = Some(store.clone());
    if let Err(error) = crate::acme::files::encrypt_again(&config.folder_keys(), dir) {
        tracing::warn!(%error, "cannot encrypt the keys of certificates with the current secret");
    }

    check_credentials(config, &store.identity())?;
    disks::attach(config, &store).await?;
    Ok((store, writer))
}

impl Opening<'_> {
    /// Decides which network the node belongs to, and opens its store accordingly.
    async fn open(&mut self) -> Result<(Store, Writer), StartError> {
        let config = self.config;
        let earlier = self.earlier_owner().await?;
        let entry = match (&config.secrets, &config.join) {
            (Some(secrets), Some(Ok(invitation))) => {
                let invitation = invitation.clone().for_guest_with(&secrets.current);
                Some(Enrolment::Invited(invitation))
            }
            (Some(secrets), _) => Some(self.entry_with_secret(secrets, earlier.as_ref()).await?),
            (None, _) => entry_without_secret(config, Store::is_new(self.dir))?,
        };

        let creates_network = match &entry {
            Some(entry) => matches!(entry, Enrolment::Found(_)),
            None => config.found || config.named_bootstraps().is_empty(),
        };
        // Disks that hold the files of an earlier node must not end up in a new network.
        if creates_network && earlier.is_some() {
            return Err(disks::refusal_to_found());
        }

        // An access key or a network secret may be in the environment by accident, so moving a
        // folder out of an open network also takes `--closed` or `--join`.
        let has_key_or_secret = config.key.is_some() || config.secrets.is_some();
        let may_leave_open_network = config.closed || matches!(config.join, Some(Ok(_)));
        let options = Options {
            cluster: config.cluster.clone(),
            cache_bytes: config.cache_bytes,
            reserve: config.reserve,
            space: config.space,
            fresh_key: self.fresh_key,
            new_key: config.new_key,
            entry,
            routine_change: config.routine_change,
            trash: TrashPeriod::USUAL,
            refuses_open_folder: has_key_or_secret && !may_leave_open_network,
            refuses_open_files: may_leave_open_network && config.old_blobs.is_none(),
            folder_keys: config.folder_keys(),
            set_aside_keys_in: None,
        };
        // A new node of an open network may replace a member, and must go on with that after a
        // restart.
        let joins_open_network = options.entry.is_none() && !config.named_bootstraps().is_empty();
        if joins_open_network
            && Store::is_new(self.dir)
            && self.state_file.state() == JoinState::Member
        {
            self.state_file
                .set_state(JoinState::TakingOver { old_ids: vec![] })?;
        }
        self.state_file.create_if_missing()?;
        if Store::is_new(self.dir) {
            openness::mark_as_new(self.dir)?;
        }
        let (store, writer) = open_store(config, self.dir, options).await?;
        self.end_waiting(&store.identity())?;
        Ok((store, writer))
    }

    /// Decides how a node that has a network secret enters its network. A new node with peers waits
    /// here until it has found the network, or has created one with them. The resulting plan names
    /// that network, and is used only if the store belongs to none yet.
    ///
    /// `earlier` is the node whose files are on this node's disks, if the data folder is empty but
    /// the disks are not.
    async fn entry_with_secret(
        &mut self,
        secrets: &Secrets,
        earlier: Option<&Owner>,
    ) -> Result<Enrolment, StartError> {
        let secret = &secrets.current;
        let has_peers = !self.config.peers.is_empty();
        let is_new =
            Store::is_new(self.dir) || matches!(self.state_file.state(), JoinState::Waiting(_));
        let earlier_network = earlier.and_then(|owner| owner.network);
        let can_rejoin = has_peers && earlier_network.is_some();

        let mut configured = Box::new(Configured {
            secret: secret.clone(),
            old_secret: secrets.old.clone(),
            plan: None,
            entrances: Vec::new(),
        });
        // A guest is an owner other than the one who created the network.
        if let Some(network) = secret.network_of_guest() {
            // A guest's secret names its network, but not the addresses of any members.
            if is_new && !has_peers {
                return Err(StartError::Config(
                    "the secret of a guest needs --peers: set the list that `gossip-cdn secret` \
                     prints"
                        .into(),
                ));
            }
            configured.plan = Some(plan_without_voters(network));
        } else if earlier.is_some() && !can_rejoin {
            // The node could only create a new network, but its disks belong to an existing one.
            return Err(disks::refusal_to_found());
        } else if !has_peers {
            // A node without peers creates a network alone, if its folder is new.
            configured.plan = Some(plan_without_voters(new_network_id()?));
        } else if is_new {
            // If an earlier start has already waited, the peers know the node by that key.
            let waiting = self.begin_waiting()?;
            self.fresh_key = Waiting::key(waiting.seed, secret);
            let (plan, entrances) = match earlier_network {
                Some(network) => self.await_network(network, secret).await?,
                None => self.find_network(waiting, secret).await?,
            };
            configured.plan = Some(plan);
            configured.entrances = entrances;
        }
        Ok(Enrolment::Configured(configured))
    }
}

/// Returns a plan for entering `network` that names no initial voters. Only nodes that create a
/// network together need those; a node that joins one, or creates one alone, does not.
fn plan_without_voters(network: NetworkId) -> Plan {
    Plan {
        network,
        voters: Vec::new(),
    }
}

fn new_network_id() -> Result<NetworkId, StartError> {
    Ok(NetworkId::new(crate::wall().0, clock::entropy()?))
}

/// Returns the other members of a closed network that the node has met.
pub(super) fn known_members(store: &Store) -> Result<Vec<Member>, StartError> {
    let me = store.identity().id;
    let mut members = store.members().map_err(StartError::Unreadable)?;
    // A restore adds the old identity of the node with incarnation 0, although the two never met.
    members.retain(|member| member.id != me && member.proof.is_some() && member.incarnation > 0);
    Ok(members)
}

/// Opens the store on the blocking pool. If the node is configured with an access key or a network
/// secret, but its folder belongs to an open network, the error explains the operator's choices.
async fn open_store(
    config: &NodeConfig,
    dir: &Path,
    options: Options,
) -> Result<(Store, Writer), StartError> {
    let dir = dir.to_owned();
    let opened = spawn_blocking(move || Store::open(&dir, options))
        .await
        .map_err(std::io::Error::other)?;

    let source = match &config.key {
        Some(key) => format!("the key in {}", key.source),
        None => "the network secret".to_owned(),
    };
    match opened {
        Err(error @ OpenError::OpenNetwork) => Err(StartError::Config(format!(
            "{source} locks this node, but {error}; choose an empty folder with --data, or remove \
             the key to stay open, or start once with --closed (or with the command from \
             `gossip-cdn invite`) to move this node and its data into a closed network"
        ))),
        Err(error @ OpenError::OpenFiles) => Err(StartError::Config(format!(
            "{error}, and once the node is locked, their links answer 401; add --old-blobs public \
             to keep the blobs outside buckets readable by everybody, or --old-blobs private to \
             end their links. Either way, a bucket is private until `gossip-cdn bucket public`"
        ))),
        opened => Ok(opened?),
    }
}

/// Decides how a node without a network secret enters a closed network: by its invitation, or by
/// creating one. Returns `None` if the configuration asks for neither. `is_new` says whether the
/// data folder is new.
fn entry_without_secret(
    config: &NodeConfig,
    is_new: bool,
) -> Result<Option<Enrolment>, StartError> {
    match &config.join {
        Some(Ok(invitation)) => return Ok(Some(Enrolment::Invited(invitation.clone()))),
        Some(Err(error)) if is_new => return Err(StartError::Config(error.to_string())),
        // The node may have joined already, and then needs no invitation.
        Some(Err(_)) => return Ok(None),
        None => {}
    }

    if is_new && !config.peers.is_empty() {
        let remedy = "set GOSSIP_CDN_SECRET to what `gossip-cdn secret` prints at a member, or to \
                      a new one for a new network";
        return Err(StartError::Config(format!(
            "--peers needs the network secret: {remedy}"
        )));
    }
    let would_join_open_network = is_new && !config.closed && !config.named_bootstraps().is_empty();
    if would_join_open_network && let Some(key) = &config.key {
        return Err(StartError::Config(format!(
            "the key in {} locks this node, but --bootstrap leads to a network that anybody can \
             join; remove --bootstrap to create a private network, use --peers or --join to join \
             one, or remove the key",
            key.source
        )));
    }

    if !config.locks() {
        return Ok(None);
    }
    let owner_key = OwnerKey::of_founder(clock::entropy()?, new_network_id()?);
    Ok(Some(Enrolment::Found(owner_key)))
}

/// Checks the configuration against the node's stored membership.
///
/// A node of an open network fails if it has `--peers` or an unusable `--join`. A member of a
/// closed network fails if it has `--merge-into`. It gets a warning if it must be admitted again,
/// or still accepts the old network secret.
fn check_credentials(config: &NodeConfig, identity: &Identity) -> Result<(), StartError> {
    let Some(credentials) = &identity.node_credentials else {
        if !config.peers.is_empty() {
            return Err(StartError::Config(
                "--peers is for closed networks, and this node is open: use --bootstrap instead"
                    .into(),
            ));
        }
        if let Some(Err(error)) = &config.join {
            return Err(StartError::Config(error.to_string()));
        }
        return Ok(());
    };
    if config.merge_into.is_some() {
        return Err(StartError::Config(
            "--merge-into is for open networks, and this node is locked: remove it".into(),
        ));
    }

    if !identity.is_admitted() {
        tracing::warn!(
            "this node's key has changed, and the network does not recognise the new key: restart \
             the node with the network secret or a new invitation (--join)"
        );
    }
    if credentials.former.is_some() {
        tracing::warn!(
            "the old network secret still counts for known members; `gossip-cdn doctor` says \
             when to remove GOSSIP_CDN_OLD_SECRET, and which access keys will end then"
        );
    }
    Ok(())
}
