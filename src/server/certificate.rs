//! Loads the TLS certificate that the server presents to browsers and other clients.
//!
//! When the certificate files change, new connections use the new certificate without a restart. If
//! the new files are invalid, the server logs an error and keeps the old certificate.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use gossip_cdn_model::WallTime;
use gossip_cdn_platform::tls::{HTTP, provider};
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::sign::{CertifiedKey, SingleCertAndKey};
use yasna::tags::TAG_UTCTIME;
use yasna::{ASN1Error, ASN1ErrorKind, ASN1Result, BERReader};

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
    /// When the certificate expires.
    until: WallTime,
}

impl Certificate {
    /// Reads PEM files: the certificate with those of its authorities after it, and the key.
    pub fn open(chain: PathBuf, key: PathBuf) -> io::Result<Self> {
        let changed = changed(&chain, &key);
        let (config, until) = read(&chain, &key)?;
        Ok(Self {
            chain,
            key,
            current: Mutex::new(Current {
                changed,
                config,
                until,
            }),
        })
    }

    /// How to answer a client now.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().config)
    }

    /// When the certificate that a client would get now expires.
    pub fn expiry(&self) -> WallTime {
        self.current().until
    }

    fn current(&self) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock();
        let changed = changed(&self.chain, &self.key);
        if changed != current.changed {
            // Remember the times of files that cannot be used too, so that they are read and
            // reported once.
            current.changed = changed;
            match read(&self.chain, &self.key) {
                Ok(loaded) => (current.config, current.until) = loaded,
                Err(error) => tracing::error!(
                    "cannot load the new TLS certificate; still using the old one: {error}"
                ),
            }
        }
        current
    }
}

fn changed(chain: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [chain, key].map(|path| path.metadata().and_then(|found| found.modified()).ok())
}

fn read(chain: &Path, key: &Path) -> io::Result<(Arc<ServerConfig>, WallTime)> {
    let bad = |path: &Path, why: &dyn std::fmt::Display| {
        io::Error::new(
            io::ErrorKind::InvalidData,
            format!("{}: {why}", path.display()),
        )
    };
    let certificates = CertificateDer::pem_file_iter(chain)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|why| bad(chain, &why))?;
    let secret = PrivateKeyDer::from_pem_file(key).map_err(|why| bad(key, &why))?;
    let certified = CertifiedKey::from_der(certificates, secret, &provider())
        .map_err(|why| bad(chain, &why))?;
    let (_, until) = validity(&certified).map_err(|why| bad(chain, &why))?;
    Ok((showing(certified, HTTP), until))
}

/// When a certificate begins and ends: the fifth field of its first field (RFC 5280 section 4.1).
pub fn validity(certified: &CertifiedKey) -> io::Result<(WallTime, WallTime)> {
    let certificate = certified.end_entity_cert().map_err(io::Error::other)?;
    let validity = field(certificate, 0)
        .and_then(|signed| field(&signed, 4))
        .map_err(io::Error::other)?;
    yasna::parse_der(&validity, |reader| {
        reader.read_sequence(|both| Ok((time(both.next())?, time(both.next())?)))
    })
    .map_err(io::Error::other)
}

fn field(sequence: &[u8], index: usize) -> ASN1Result<Vec<u8>> {
    let fields = yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|field| field.read_der())
    })?;
    fields
        .into_iter()
        .nth(index)
        .ok_or(ASN1Error::new(ASN1ErrorKind::Eof))
}

fn time(reader: BERReader<'_, '_>) -> ASN1Result<WallTime> {
    let is_short = reader.lookahead_tag()? == TAG_UTCTIME;
    let time = if is_short {
        *reader.read_utctime()?.datetime()
    } else {
        *reader.read_generalized_time()?.datetime()
    };
    Ok(WallTime(
        u64::try_from(time.unix_timestamp()).unwrap_or(0) * 1000,
    ))
}

/// The settings of a server that shows that certificate, and speaks that protocol (RFC 7301).
pub fn showing(certified: CertifiedKey, protocol: &[u8]) -> Arc<ServerConfig> {
    let versions = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions();
    let anybody = versions
        .expect("ring supports the default TLS versions")
        .with_no_client_auth();
    let mut config = anybody.with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}
