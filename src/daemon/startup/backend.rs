//! Starts what runs behind a node's HTTP server: the store's writer, the protocol core, and the
//! threads of the transfers and of the background jobs.

use std::path::Path;

use gossip_cdn_platform::clock::{self, Clock};
use gossip_cdn_platform::threads::EventLoop;
use gossip_cdn_protocol::model::admission::{Credentials, NodeCredentials};
use gossip_cdn_protocol::{NetworkId, Node, PublicKey, StoreError, node};
use gossip_cdn_runtime::driver::{self, Driver, Handle, Inbox};
use gossip_cdn_runtime::peers::lan::Lan;
use gossip_cdn_runtime::peers::{Peers, Transfers, own_key};
use gossip_cdn_service::admin::disks::release_inherited_files;
use gossip_cdn_service::jobs::free_idle_buffers;
use gossip_cdn_service::readiness::joining::JoinState;
use gossip_cdn_store::{Identity, Scrub, Scrubber, Store, Trimmer, Writer};
use tokio::sync::{oneshot, watch};

use crate::config::NodeConfig;
use crate::enrolment::state_file::StateFile;
use crate::jobs::Jobs;
use crate::threads::{Health, RunningWriter, spawn_driver, spawn_writer};
use crate::{StartError, address_file, archive, remote_tier, wall};

/// The store and the protocol core of a node, with their threads.
pub(super) struct Backend {
    pub(super) store: Store,
    pub(super) writer: RunningWriter,
    pub(super) driver: Handle,
    pub(super) driver_ended: oneshot::Receiver<()>,
    pub(super) health: Health,
    pub(super) jobs: Jobs,
    pub(super) scrub: Scrub,
    /// The threads that have to be stopped with the node.
    pub(super) event_loops: Vec<EventLoop>,
    /// Takes the id of an older network with the same secret, if the node meets one.
    pub(super) older_network: watch::Sender<Option<NetworkId>>,
}

impl Backend {
    /// Starts the writer, the jobs of the store, and the driver.
    pub(super) async fn start(
        config: &NodeConfig,
        dir: &Path,
        state_file: &StateFile,
        store: Store,
        writer: Writer,
        advertised_url: &str,
        lan: Option<Lan>,
    ) -> Result<Self, StartError> {
        let health = Health::default();
        let writer = spawn_writer(writer.run(), health.guard())?;

        // Import from a damaged database that was set aside, if there is one. This needs the
        // writer, and must precede the start of the protocol core.
        Box::pin(store.import_set_aside())
            .await
            .map_err(StartError::Import)?;

        let (driver, inbox) = driver::channel(store.clone());
        let (transfers, transfer_workers) = Transfers::new(
            store.clone(),
            config.cluster.clone(),
            driver.routes().clone(),
        );
        let jobs_thread = EventLoop::start("jobs")?;
        let driver_thread = EventLoop::start("driver")?;

        let jobs = Jobs::new(jobs_thread.clone());
        address_file::attach(&driver.routes().address_book, dir, &jobs);
        remote_tier::attach(config.remote_tier.as_ref(), &store, &jobs).await?;
        let mut event_loops = vec![jobs_thread, driver_thread.clone()];
        for worker in transfer_workers {
            let thread = EventLoop::start("transfers")?;
            jobs.on_thread(thread.clone())
                .spawn("transfers", move || worker.run());
            event_loops.push(thread);
        }
        let scrub = spawn_store_jobs(&jobs, &store, &driver, config)?;

        let core = core_config(config, &store, advertised_url, &state_file.state());
        let driver_store = store.clone();
        let join_state = state_file.clone();
        let build = move || build_driver(core, join_state, driver_store, transfers, lan, inbox);
        let driver_ended = spawn_driver(&driver_thread, build, health.guard()).await?;

        let archiving = archive::run(store.clone(), dir.to_owned(), driver.joined());
        jobs.spawn("message-archive", move || archiving);

        Ok(Self {
            store,
            writer,
            driver,
            driver_ended,
            health,
            jobs,
            scrub,
            event_loops,
            older_network: watch::Sender::new(None),
        })
    }
}

/// Starts the background jobs of the store. Returns the handle of the scrub.
fn spawn_store_jobs(
    jobs: &Jobs,
    store: &Store,
    driver: &Handle,
    config: &NodeConfig,
) -> Result<Scrub, StartError> {
    let pace = config.scrub_pace(store.disk_count());
    let (scrubber, scrub) =
        Scrubber::new(store.clone(), wall, pace).map_err(StartError::Unreadable)?;
    jobs.spawn("scrub", move || scrubber.run());

    let trimmer = Trimmer::new(store.clone());
    jobs.spawn("trim", move || trimmer.run());

    jobs.spawn("trash", {
        let store = store.clone();
        let driver = driver.clone();
        move || store.watch_trash(move || driver.reached_time())
    });
    jobs.spawn("block-files", {
        let store = store.clone();
        move || store.watch_disks()
    });
    jobs.spawn("inherited-files", {
        let store = store.clone();
        let driver = driver.clone();
        move || release_inherited_files(store, driver)
    });
    jobs.spawn("idle-buffers", {
        let store = store.clone();
        move || free_idle_buffers(store)
    });
    Ok(scrub)
}

/// Returns the configuration of the protocol core.
fn core_config(
    config: &NodeConfig,
    store: &Store,
    advertised_url: &str,
    state: &JoinState,
) -> node::Config {
    let identity = store.identity();
    let node_credentials = identity.node_credentials.as_ref();
    let is_locked = node_credentials.is_some();
    // A node founds the replicated log by itself if it has created its network alone, or was the
    // only member at its backup, unless its configuration names other nodes.
    let was_restored_alone = state.restore().is_some_and(|restore| restore.founds);
    let began_alone = node_credentials.is_some_and(NodeCredentials::began_alone);
    let knows_of_others = config.join.is_some() || !config.peers.is_empty();
    let is_alone = (was_restored_alone || began_alone) && !knows_of_others;
    let name = config.is_name_given.then(|| config.name.clone());

    node::Config {
        bootstraps: config.bootstraps_in_use(is_locked).to_vec(),
        cluster: config.cluster.clone(),
        address: advertised_url.to_owned(),
        heartbeats: config.lan.is_some(),
        placement: config.placement(store.disk_count()),
        found: config.found || is_alone,
        standalone: config.named_bootstraps().is_empty(),
        merge_into: config.merge_into,
        voters: config.voters,
        votes: config.votes,
        retention: config.retention,
        is_joining: *state != JoinState::Member,
        old_ids: state.old_ids().to_vec(),
        credentials: named_credentials(identity, name),
    }
}

/// Returns the credentials of a node together with its name, or `None` in an open network.
fn named_credentials(identity: Identity, name: Option<String>) -> Option<Credentials> {
    let credentials = identity.credentials()?;
    Some(Credentials {
        name,
        ..credentials
    })
}

/// Builds the driver of the protocol core. Call this on the thread on which the driver will run.
fn build_driver(
    config: node::Config,
    state_file: StateFile,
    store: Store,
    transfers: Transfers,
    lan: Option<Lan>,
    inbox: Inbox,
) -> Result<Driver, StartError> {
    let lan = lan.map(Lan::start).transpose()?;
    let peers = Peers::new(&own_key(&store), inbox.routes());

    let clock = Clock::new();
    let core_store = store.clone();
    let build = Box::new(move || {
        let mut config = config.clone();
        // A later core has heard from no member yet. Once the node has joined, that core must not
        // take a member that is down for a predecessor.
        if state_file.state() == JoinState::Member {
            config.is_joining = false;
            config.old_ids.clear();
        }
        build_core(config, &core_store, clock)
    });
    Driver::new(inbox, build, clock, store, peers, transfers, lan).map_err(StartError::Unreadable)
}

/// Builds a protocol core from the current content of the store. The driver calls this at its
/// start, and again after the store has been reopened or the node has changed its key.
fn build_core(
    mut config: node::Config,
    store: &Store,
    clock: Clock,
) -> Result<Node<Store>, StoreError> {
    let stored = store.identity();
    let identity = node::Identity {
        key: PublicKey(stored.public),
        incarnation: stored.incarnation,
    };
    let members = store.members()?;
    let contacts = store.contacts()?;
    let seed = clock::entropy().map_err(|error| StoreError(error.to_string()))?;

    // The stored credentials may have changed since the node started.
    let name = config.credentials.and_then(|credentials| credentials.name);
    config.credentials = named_credentials(store.identity(), name);

    Node::new(
        config,
        identity,
        members,
        contacts,
        store.clone(),
        seed,
        clock.now(),
    )
}
