//! Starts the background jobs that need a running protocol core.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use actix_web::web::Data;
use gossip_cdn_cache::Worker;
use gossip_cdn_dns::{Dns, NameServer};
use gossip_cdn_platform::threads::EventLoop;
use gossip_cdn_runtime::peers::{Greeter, head, own_key};
use gossip_cdn_service::Service;
use gossip_cdn_service::encryption::keep_data_keys;
use gossip_cdn_service::jobs::expire;
use gossip_cdn_service::multipart::sweep_uploads;
use gossip_cdn_sites::Sites;

use super::backend::Backend;
use super::edge::Edge;
use crate::config::NodeConfig;
use crate::jobs::Jobs;
use crate::peers::Seeds;
use crate::{acme, webhooks};

/// Starts the job that keeps a node of a closed network in touch with the peers in its
/// configuration, if it has any.
pub(super) fn spawn_peers_job(backend: &Backend, config: &NodeConfig) {
    if config.peers.is_empty() {
        return;
    }
    let Some(credentials) = backend.store.identity().node_credentials else {
        return;
    };

    let network = credentials.network;
    let key = own_key(&backend.store);
    let head = head(&backend.store, &config.cluster);
    let seeds = Seeds {
        peers: config.peers.clone(),
        network,
        driver: backend.driver.clone(),
        older_network: backend.older_network.clone(),
    };
    backend.jobs.spawn("peers", move || {
        seeds.run(Greeter::new(&key, head, network.key))
    });
}

/// Starts jobs that need a [`Service`]. Each job gets its own, which is made on the job's thread.
pub(super) struct ServiceJobs<M> {
    jobs: Jobs,
    make_service: M,
}

impl<M: Fn() -> Service + Clone + Send + 'static> ServiceJobs<M> {
    pub(super) fn new(jobs: Jobs, make_service: M) -> Self {
        Self { jobs, make_service }
    }

    /// Starts a job, and passes it a new service.
    pub(super) fn spawn<F: Future<Output = ()> + 'static>(
        &self,
        name: &'static str,
        job: impl FnOnce(Service) -> F + Send + 'static,
    ) {
        let make_service = self.make_service.clone();
        self.jobs.spawn(name, move || job(make_service()));
    }

    /// Starts the jobs that need nothing but the service.
    pub(super) fn spawn_maintenance(&self) {
        self.spawn("expiry", expire);
        self.spawn("abandoned-uploads", sweep_uploads);
        self.spawn("webhooks", webhooks::run);
        self.spawn("data-keys", keep_data_keys);
        self.spawn("suspect-pieces", async |service: Service| {
            service.repair_suspects().await
        });
        self.spawn("member-names", async |service: Service| {
            service.learn_names().await
        });
        self.spawn("links", async |service: Service| {
            service.watch_links().await
        });
        self.spawn("domains", async |service: Service| {
            service.follow_sites().await
        });
    }

    /// Starts the jobs of the HTTP cache, the statistics, the sites and their certificates.
    pub(super) fn spawn_for_edge(&self, edge: &Edge, sites: Arc<Sites>) {
        let cache = Arc::clone(&edge.cache);
        self.spawn("purges", async move |service: Service| {
            Worker::new(cache, Data::new(service)).follow_purges().await
        });

        let traffic = Arc::clone(&edge.traffic);
        self.spawn("statistics", async move |service: Service| {
            traffic.keep_statistics(&service).await
        });

        let traffic = Arc::clone(&edge.traffic);
        self.spawn("access-logs", async move |service: Service| {
            traffic.keep_logs(&service).await
        });

        self.spawn("releases", {
            let sites = Arc::clone(&sites);
            move |service| sites.run(service)
        });

        if let Some(certificates) = edge.certificates.acme.clone() {
            let dns = Arc::clone(&edge.dns);
            self.spawn("certificates", move |service| {
                acme::run(certificates, service, dns, move || sites.certified_names())
            });
        }
    }

    /// Starts the name server of a node whose HTTP server listens on `address`. The name server
    /// must never wait for the disk, so it gets its own thread, which this returns.
    pub(super) fn spawn_name_server(
        &self,
        server: NameServer,
        dns: Arc<Dns>,
        address: SocketAddr,
    ) -> io::Result<EventLoop> {
        self.spawn("dns-settings", async move |service: Service| {
            dns.follow_settings(&service).await
        });

        let event_loop = EventLoop::start("name-server")?;
        let make_service = self.make_service.clone();
        let jobs = self.jobs.on_thread(event_loop.clone());
        jobs.spawn("name-server", move || server.run(make_service(), address));
        Ok(event_loop)
    }
}
