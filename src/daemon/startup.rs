//! Starts a node: opens its data folder and its sockets, and wires its components together.
//!
//! - `sockets` opens the store and the sockets, which depend on each other.
//! - `root_key` compares the root key with that of the last start.
//! - `settings` derives the settings of the service from the configuration.
//! - `backend` starts the store's writer, the protocol core, and the thread of the jobs.
//! - `edge` opens the components that face visitors.
//! - `server` starts the HTTP server.
//! - `background` starts the background jobs.

mod backend;
mod background;
mod edge;
mod root_key;
mod server;
mod settings;
mod sockets;

use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;

use gossip_cdn_dns::{Dns, NameServer};
use gossip_cdn_platform::threads::EventLoop;
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_server::serve;
use gossip_cdn_server::tasks::Tasks;
use gossip_cdn_service::auth::LinkAliases;
use gossip_cdn_service::{Service, Settings};
use gossip_cdn_store::Store;
use tokio_util::task::TaskTracker;

use self::backend::Backend;
use self::background::ServiceJobs;
use self::edge::Edge;
use crate::address::Advertised;
use crate::announcer::Announcer;
use crate::config::{LISTEN, NodeConfig, OldBlobs};
use crate::enrolment::state_file::StateFile;
use crate::enrolment::{self, openness};
use crate::{RunningNode, StartError, open_files};

/// Starts a node, and returns when it serves requests. If the node has to wait for its peers first,
/// it announces itself through `announcer` in the meantime.
pub(crate) async fn start(
    config: NodeConfig,
    announcer: &mut Announcer,
) -> Result<RunningNode, StartError> {
    // If a step fails after the store was opened, the store may know the real cause.
    let mut opened_store = None;
    let result = Box::pin(run_steps(config, announcer, &mut opened_store)).await;
    match opened_store {
        Some(store) => result.map_err(|error| error.attribute_to_store(&store)),
        None => result,
    }
}

/// Runs the steps of a start. Puts the store into `opened` as soon as it is open.
async fn run_steps(
    mut config: NodeConfig,
    announcer: &mut Announcer,
    opened: &mut Option<Store>,
) -> Result<RunningNode, StartError> {
    let open_files = open_files::raise();
    let certificate = open_certificate(&config)?;
    let listener = serve::listen(config.listen.unwrap_or(LISTEN)).map_err(StartError::Listen)?;
    let port = listener.local_addr()?.port();
    let second_listener = config
        .also_listen
        .map(serve::listen)
        .transpose()
        .map_err(|error| StartError::Config(format!("--also-listen: {error}")))?;
    let redirector = server::Redirector::listen(&config, port)?;
    let dns = Dns::new(config.dns.clone());
    let name_server = NameServer::open(&dns).map_err(StartError::Config)?;

    let dir = config.folder(port);
    let state_file = StateFile::at_start(&dir)?;
    enrolment::check_if_new(&config, &dir)?;
    root_key::check_present(&config, &dir)?;
    let opening = sockets::open_with_store(&config, listener, &dir, &state_file, announcer, opened);
    let (store, writer, sockets) = Box::pin(opening).await?;
    let address = sockets.listener.local_addr()?;

    let mut settings = decide_access(&mut config, &dir, &store, &state_file, &sockets.advertised)?;

    let url = &sockets.advertised.url;
    let starting = Backend::start(&config, &dir, &state_file, store, writer, url, sockets.lan);
    let mut backend = Box::pin(starting).await?;
    let credentials = backend.store.identity().node_credentials;
    settings.link_aliases =
        LinkAliases::renew(&dir, &settings, credentials, &backend.driver).await?;
    settings.joining = state_file.spawn_job(&backend.jobs, &backend.driver);
    let edge = Edge::open(&config, &dir, &backend.store, dns, certificate).await?;
    background::spawn_peers_job(&backend, &config);

    let tracker = TaskTracker::new();
    let tasks_thread = EventLoop::start("tasks")?;
    backend.event_loops.push(tasks_thread.clone());
    let tasks = tracked_tasks(tracker.clone(), tasks_thread);
    let make_service = Service::factory(
        backend.store.clone(),
        backend.driver.clone(),
        settings,
        tasks.clone(),
    );
    let mut listeners = vec![sockets.listener];
    listeners.extend(second_listener);
    let server = server::start(
        &config,
        listeners,
        redirector,
        &backend,
        &edge,
        tasks,
        make_service.clone(),
    )?;

    let service = Rc::new(make_service());
    let jobs = ServiceJobs::new(backend.jobs.clone(), make_service);
    jobs.spawn_maintenance();
    let folder = dir.clone();
    jobs.spawn("audit-trail", async move |service: Service| {
        service.keep_trail(&folder).await
    });
    jobs.spawn_for_edge(&edge, server.sites);
    if let Some(name_server) = name_server {
        let event_loop = jobs.spawn_name_server(name_server, edge.dns, address)?;
        backend.event_loops.push(event_loop);
    }
    if config.old_blobs == Some(OldBlobs::Public) {
        jobs.spawn("old-blobs", async |service: Service| {
            service.blobs.publish_old().await
        });
    }
    if let Some(setup) = config.setup.clone() {
        let cache = Arc::clone(&edge.cache);
        jobs.spawn("setup", move |service| {
            crate::setup::run(service, cache, setup)
        });
    }

    let id = backend.store.identity().id;
    tracing::debug!(node = %id, %address, advertised = %url, open_files, "serving");
    Ok(RunningNode {
        folder: dir,
        id,
        address,
        server: server.handle,
        redirector: server.redirector,
        streams: server.streams,
        service,
        traffic: edge.traffic,
        driver: backend.driver,
        driver_ended: backend.driver_ended,
        tasks: tracker,
        event_loops: backend.event_loops,
        store: backend.store,
        writer: backend.writer,
        state_file,
        older_network: backend.older_network,
    })
}

/// Decides who may use the node and with which root key, and logs it. Returns the settings of the
/// service.
fn decide_access(
    config: &mut NodeConfig,
    dir: &Path,
    store: &Store,
    state_file: &StateFile,
    advertised: &Advertised,
) -> Result<Settings, StartError> {
    let is_locked = store.identity().node_credentials.is_some();
    let audience = openness::settle(config, dir, is_locked)?;
    root_key::settle(config, dir, store, &state_file.state())?;

    let settings = settings::for_service(config, dir, store, advertised, audience);
    if settings.is_exposed && !config.dns.listen.is_empty() {
        return Err(StartError::Config(
            "--dns: anybody could join this open network and get its visitors; give the node a \
             root key"
                .into(),
        ));
    }
    settings::log_who_has_access(config, &settings);
    Ok(settings)
}

/// Reads the certificate of `--tls-cert`, if that flag is set.
fn open_certificate(config: &NodeConfig) -> Result<Option<Arc<Certificate>>, StartError> {
    let Some((chain, key)) = config.certificate.clone() else {
        return Ok(None);
    };
    let certificate = Certificate::open(chain, key)
        .map_err(|error| StartError::Config(format!("--tls-cert, --tls-key: {error}")))?;
    Ok(Some(Arc::new(certificate)))
}

/// Returns a spawner whose tasks are registered with `tracker`, so that a stopping node can wait
/// for them. The tasks run in `event_loop`: an HTTP worker stops earlier, and would cancel them.
fn tracked_tasks(tracker: TaskTracker, event_loop: EventLoop) -> Tasks {
    Tasks::new(move |task| {
        let tracked = tracker.track_future(task);
        event_loop.spawn(move || tracked);
    })
}

#[cfg(test)]
mod tests {
    use gossip_cdn_platform::threads::Thread;
    use tokio::sync::oneshot;

    use super::*;

    #[tokio::test]
    async fn a_tracked_task_outlives_the_worker_that_has_started_it() {
        let tracker = TaskTracker::new();
        let tasks = tracked_tasks(tracker.clone(), EventLoop::start("tasks").unwrap());
        let (release, released) = oneshot::channel();
        let worker = Thread::start("worker", {
            let tasks = tasks.clone();
            move || {
                let runtime = tokio::runtime::Builder::new_current_thread().build();
                let _entered = runtime.as_ref().unwrap().enter();
                tasks.spawn(released)
            }
        });
        let result = worker.unwrap().join().unwrap();

        assert_eq!(tracker.len(), 1);
        release.send(7).unwrap();
        assert_eq!(result.await, Ok(Ok(7)));
    }
}
