//! Loads the TLS certificate that the server presents to browsers and other clients.
//!
//! When the certificate files change, new connections use the new certificate without a restart. If
//! the new files are invalid, the server logs an error and keeps the old certificate.

use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::SystemTime;

use gossip_cdn_model::WallTime;
use gossip_cdn_platform::tls::{HTTP, provider};
use parking_lot::{Mutex, MutexGuard};
use rustls::ServerConfig;
use rustls::client::verify_server_name;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::server::ParsedCertificate;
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
    /// The modification times of the two files when they were last read.
    modified: [Option<SystemTime>; 2],
    loaded: Loaded,
}

/// A certificate that was read successfully.
#[derive(Debug)]
struct Loaded {
    config: Arc<ServerConfig>,
    /// The certificate itself, without those of its authorities.
    leaf: CertificateDer<'static>,
    start: WallTime,
    expiry: WallTime,
}

impl Certificate {
    /// Reads two PEM files: `chain` has the certificate followed by those of its authorities, and
    /// `key` has the private key.
    pub fn open(chain: PathBuf, key: PathBuf) -> io::Result<Self> {
        let modified = modification_times(&chain, &key);
        let loaded = load(&chain, &key)?;
        Ok(Self {
            chain,
            key,
            current: Mutex::new(Current { modified, loaded }),
        })
    }

    /// Returns the TLS configuration for a client that connects now.
    pub fn config(&self) -> Arc<ServerConfig> {
        Arc::clone(&self.current().loaded.config)
    }

    /// Returns the expiry of the certificate that a client would get now.
    pub fn expiry(&self) -> WallTime {
        self.current().loaded.expiry
    }

    /// Returns when the certificate that a client would get now becomes valid.
    pub fn start(&self) -> WallTime {
        self.current().loaded.start
    }

    /// Returns whether the certificate that a client would get now is for the host name `host`.
    pub fn covers(&self, host: &str) -> bool {
        let leaf = self.current().loaded.leaf.clone();
        let Ok(certificate) = ParsedCertificate::try_from(&leaf) else {
            return false;
        };
        ServerName::try_from(host).is_ok_and(|name| verify_server_name(&certificate, &name).is_ok())
    }

    /// Locks the current certificate, and reloads it first if one of its files has changed.
    fn current(&self) -> MutexGuard<'_, Current> {
        let mut current = self.current.lock();
        let modified = modification_times(&self.chain, &self.key);
        if modified != current.modified {
            // Remember the times of files that cannot be used too, so that they are read and
            // reported once.
            current.modified = modified;
            match load(&self.chain, &self.key) {
                Ok(loaded) => current.loaded = loaded,
                Err(error) => tracing::error!(
                    "cannot load the new TLS certificate; still using the old one: {error}"
                ),
            }
        }
        current
    }
}

fn modification_times(chain: &Path, key: &Path) -> [Option<SystemTime>; 2] {
    [chain, key].map(|path| path.metadata().ok()?.modified().ok())
}

/// Reads a certificate chain and its private key from PEM files. An error names the file that has
/// caused it.
fn load(chain: &Path, key: &Path) -> io::Result<Loaded> {
    let certificates = CertificateDer::pem_file_iter(chain)
        .and_then(Iterator::collect::<Result<Vec<_>, _>>)
        .map_err(|error| invalid_file(chain, error))?;
    let private_key =
        PrivateKeyDer::from_pem_file(key).map_err(|error| invalid_file(key, error))?;
    let certified = CertifiedKey::from_der(certificates, private_key, &provider())
        .map_err(|error| invalid_file(chain, error))?;

    let (start, expiry) = validity(&certified).map_err(|error| invalid_file(chain, error))?;
    let leaf = certified
        .end_entity_cert()
        .map_err(|error| invalid_file(chain, error))?;
    Ok(Loaded {
        leaf: leaf.clone().into_owned(),
        start,
        config: server_config(certified, HTTP),
        expiry,
    })
}

fn invalid_file(path: &Path, error: impl Display) -> io::Error {
    io::Error::new(
        io::ErrorKind::InvalidData,
        format!("{}: {error}", path.display()),
    )
}

/// Returns the times at which a certificate becomes valid and expires.
pub fn validity(certified: &CertifiedKey) -> io::Result<(WallTime, WallTime)> {
    // The positions of these fields in their DER sequences (RFC 5280 section 4.1).
    const TBS_CERTIFICATE: usize = 0;
    const VALIDITY: usize = 4;

    let certificate = certified.end_entity_cert().map_err(io::Error::other)?;
    let tbs_certificate = nth_field(certificate, TBS_CERTIFICATE).map_err(io::Error::other)?;
    let validity = nth_field(&tbs_certificate, VALIDITY).map_err(io::Error::other)?;
    let times = yasna::parse_der(&validity, |reader| {
        reader.read_sequence(|fields| {
            let not_before = read_time(fields.next())?;
            let not_after = read_time(fields.next())?;
            Ok((not_before, not_after))
        })
    });
    times.map_err(io::Error::other)
}

/// Returns the encoded field at `index` of a DER sequence.
fn nth_field(sequence: &[u8], index: usize) -> ASN1Result<Vec<u8>> {
    let fields = yasna::parse_der(sequence, |reader| {
        reader.collect_sequence_of(|field| field.read_der())
    })?;
    fields
        .into_iter()
        .nth(index)
        .ok_or(ASN1Error::new(ASN1ErrorKind::Eof))
}

/// Reads a time of X.509, which is either a `UTCTime` or a `GeneralizedTime`. A time before 1970
/// counts as 1970.
fn read_time(reader: BERReader<'_, '_>) -> ASN1Result<WallTime> {
    let time = if reader.lookahead_tag()? == TAG_UTCTIME {
        *reader.read_utctime()?.datetime()
    } else {
        *reader.read_generalized_time()?.datetime()
    };
    let seconds = u64::try_from(time.unix_timestamp()).unwrap_or(0);
    Ok(WallTime(seconds * 1000))
}

/// Returns the TLS configuration of a server that presents the certificate `certified`, and offers
/// one application `protocol` (ALPN, RFC 7301).
pub fn server_config(certified: CertifiedKey, protocol: &[u8]) -> Arc<ServerConfig> {
    let mut config = ServerConfig::builder_with_provider(Arc::new(provider()))
        .with_safe_default_protocol_versions()
        .expect("ring supports the default TLS versions")
        .with_no_client_auth()
        .with_cert_resolver(Arc::new(SingleCertAndKey::from(certified)));
    config.alpn_protocols = vec![protocol.to_vec()];
    Arc::new(config)
}
