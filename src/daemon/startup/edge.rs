//! The components of a node that face visitors.

use std::io;
use std::path::Path;
use std::sync::Arc;

use gossip_cdn_cache::Cache;
use gossip_cdn_dns::Dns;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_server::certificate::Certificate;
use gossip_cdn_service::Service;
use gossip_cdn_sites::Sites;
use gossip_cdn_store::Store;
use gossip_cdn_traffic::Traffic;

use crate::acme::Certificates;
use crate::config::NodeConfig;
use crate::tls::ClientCertificates;
use crate::{StartError, wall};

/// The components that face visitors. The HTTP workers and the jobs share them.
#[derive(Clone)]
pub(super) struct Edge {
    pub(super) cache: Arc<Cache>,
    pub(super) dns: Arc<Dns>,
    pub(super) traffic: Arc<Traffic>,
    pub(super) certificates: ClientCertificates,
}

impl Edge {
    /// Opens the HTTP cache and the statistics in the data folder `dir`. `certificate` is that of
    /// `--tls-cert`.
    pub(super) async fn open(
        config: &NodeConfig,
        dir: &Path,
        store: &Store,
        dns: Arc<Dns>,
        certificate: Option<Arc<Certificate>>,
    ) -> io::Result<Self> {
        let acme_settings = config.acme.clone();
        let certificates = ClientCertificates {
            provided: certificate,
            acme: acme_settings
                .map(|settings| Certificates::new(settings, dir, config.folder_keys())),
        };

        let traffic = Traffic::open(dir, config.has_statistics);
        let cache_folder = dir.join("cache");
        let cache_memory = config.cache_bytes / 2;
        let store = store.clone();
        spawn_blocking(move || {
            let cache = Cache::open(&cache_folder, &store, cache_memory, Arc::clone(&traffic))?;
            Ok(Self {
                cache,
                dns,
                traffic,
                certificates,
            })
        })
        .await?
    }

    /// Reads the node's sites from its store, and loads their certificates. This must precede the
    /// first request, because no request under a site's name may reach an API.
    pub(super) fn open_sites(&self, service: &Service) -> Result<Arc<Sites>, StartError> {
        service.refresh_sites().map_err(StartError::Unreadable)?;

        let acme = self.certificates.acme.clone();
        let lacks_certificate = move |name: &str| match &acme {
            Some(certificates) => !certificates.is_valid(name, wall()),
            None => false,
        };
        let sites = Sites::new(
            Arc::clone(&service.sites),
            Arc::clone(&self.cache),
            Box::new(lacks_certificate),
        );

        if let Some(certificates) = &self.certificates.acme {
            certificates.set_names(sites.certified_names());
        }
        Ok(Arc::new(sites))
    }
}
