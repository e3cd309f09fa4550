//! Loads the TLS certificate that the server presents to browsers and other clients.
//!
//! When the certificate files change, new connections use the new certificate without a restart. If the new files are
//! invalid, the server logs an error and keeps the old certificate.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use parking_lot::Mutex;
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use crate::tls::provider;

/// The name of HTTP/1.1 in a TLS handshake.
pub const HTTP: &[u8] = b"http/1.1";

/// A certificate and its key in files.
#[derive(Debug)]
pub struct Certificate {
    chain: PathBuf,
    key: PathBuf,
    current: Mutex<Current>,
}

#[derive(Debug)]
struct Current {
    /// When the files were changed.
    changed: [Option<SystemTime>; 2],
    config: Arc<ServerConfig>,
}

impl Certificate {
    /// Reads PEM files: the certificate with those of its authorities after it, and the key.
    pub fn open(chain: PathBuf, key: PathBuf) -> io::Result<Self> {
        let current = Current { changed: changed(&chain, &key), config: read(&chain, &key)? };
        Ok(Self { chain, key, current: Mutex::new(current) })
    }

    /// How to answer a client now.
    pub fn config(&self) -> Arc<ServerConfig> {
        let mut current = self.current.lock();
        let changed = changed(&self.chain, &self.key);
        if changed != current.changed {
            // Remember the times of files that cannot be used too, so that they are read and reported once.
            current.changed = changed;
            match read(&self.chain, &self.key) {
                Ok(config) => current.config = config,
                Err(error) => tracing::error!("cannot load the new TLS certificate; still using the old one: {error}"),
            }
        }
        Arc::clone(&current.config)
    }
}

fn changed(chain: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [chain, key].map(|path| path.metadata().and_then(|found| found.modified()).ok())
}

fn read(chain: &Path, key: &Path) -> io::Result<Arc<ServerConfig>> {
    let bad = |path: &Path, why: &dyn std::fmt::Display| io::Error::new(io::ErrorKind::InvalidData, format!("{}: {why}", path.display()));
    let certificates =
        CertificateDer::pem_file_iter(chain).and_then(Iterator::collect::<Result<Vec<_>, _>>).map_err(|why| bad(chain, &why))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|why| bad(key, &why))?;
    Ok(showing(CertifiedKey::from_der(certificates, secret, &provider()).map_err(|why| bad(chain, &why))?, HTTP))
}

/// The settings of a server that shows that certificate, and speaks that protocol (RFC 7301).
pub fn showing(certified: CertifiedKey, protocol: &[u8]) -> Arc<ServerConfig> {
    let versions = ServerConfig::builder_with_provider(Arc::new(provider())).with_safe_default_protocol_versions();
    let anybody = versions.expect("ring supports the default TLS versions").with_no_client_auth();
    let mut config = anybody.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}
