//! Obtains and renews the node's TLS certificate for clients, using ACME (RFC 8555) with the TLS-ALPN-01 challenge (RFC
//! 8737) on the node's own port.
//!
//! 1. The node starts and runs without waiting for the certificate authority. Plain HTTP clients and other nodes need
//!    no certificate.
//! 2. The certificate and the account key are stored in the data folder, so a restart does not contact the authority.
//! 3. A certificate is renewed after two thirds of its lifetime. The old certificate stays in use until the new one has
//!    been issued.
//! 4. Each failure logs one line. The pause between attempts grows from `FIRST_PAUSE` to `LONGEST_PAUSE`.

mod calls;
mod issued;

use std::fs::{self, OpenOptions};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_server::clock::Clock;
use instant_acme::{Account, AuthorizationStatus, ChallengeType, HttpClient, Identifier, Key, NewOrder, Order, OrderStatus, RetryPolicy};
use rustls::ServerConfig;
use rustls::server::ClientHello;
use tokio::sync::watch;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use self::issued::Issued;

/// The directory of Let's Encrypt.
pub const DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The protocol that an authority asks for when it checks a name (RFC 8737 section 6.2).
const CHALLENGE: &[u8] = b"acme-tls/1";
/// The pause after a first failure. Each further one is four times as long, so there are five attempts in the first
/// hour: as many failures as Let's Encrypt allows.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
/// The longest pause. The node also reads the clock this often, because the machine may sleep or get another time.
const LONGEST_PAUSE: Duration = Duration::from_hours(1);
/// How long the authority may take to check the name, and to issue the certificate. A guess.
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(2));

/// Which certificate to get, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The host name, in lower case.
    pub name: String,
    /// The URL of the authority's directory.
    pub directory: String,
}

/// Why an attempt brought no certificate.
#[derive(Debug, thiserror::Error)]
enum AcmeError {
    #[error("{0}; check --tls-name and --acme-directory, and that this machine trusts and can reach the certificate authority")]
    Authority(#[from] instant_acme::Error),
    #[error(
        "the certificate authority could not validate the host name ({0}); connections to port 443 of that host must \
         reach this node without a TLS-terminating proxy"
    )]
    Unconfirmed(String),
    #[error("the certificate authority does not offer the TLS-ALPN-01 challenge; choose another one with --acme-directory")]
    NoChallenge,
    #[error("{path}: {1}; check the disk, and remove the file if it is damaged", path = .0.display())]
    File(PathBuf, io::Error),
    #[error("cannot create or load a TLS certificate: {0}")]
    Unusable(io::Error),
    #[error("the new certificate is already due for renewal; check the clock of this machine")]
    Clock,
}

#[derive(Debug, Default)]
struct Configs {
    for_clients: Option<Arc<ServerConfig>>,
    /// When the certificate for clients expires.
    until: Option<WallTime>,
    /// Set while the authority checks the name.
    for_authority: Option<Arc<ServerConfig>>,
}

/// The certificates that a [`Renewer`] has at the moment.
#[derive(Debug, Clone)]
pub struct Renewed(watch::Receiver<Configs>);

impl Renewed {
    /// How to answer that client; `None` while there is no certificate for it.
    pub fn config(&self, hello: &ClientHello<'_>) -> Option<Arc<ServerConfig>> {
        let is_authority = hello.alpn().is_some_and(|mut offered| offered.any(|protocol| protocol == CHALLENGE));
        let configs = self.0.borrow();
        if is_authority { configs.for_authority.clone() } else { configs.for_clients.clone() }
    }

    /// When the certificate for clients expires. While there is none, this is the start of 1970, as if it had expired.
    pub fn expiry(&self) -> WallTime {
        self.0.borrow().until.unwrap_or(WallTime(0))
    }
}

/// Gets a certificate, and renews it.
#[derive(Debug)]
pub struct Renewer {
    settings: AcmeSettings,
    /// Each authority has its own, so that the certificate of one for tests is not taken for a real one.
    folder: PathBuf,
    issued: Option<Issued>,
    configs: watch::Sender<Configs>,
}

impl Renewer {
    /// Begins with the certificate in that data folder, if there is one.
    pub fn new(settings: AcmeSettings, data: &Path) -> (Self, Renewed) {
        let folder = data.join("acme").join(format!("{:.16}", blake3::hash(settings.directory.as_bytes()).to_hex().as_str()));
        let (configs, renewed) = watch::channel(Configs::default());
        let mut renewer = Self { settings, folder, issued: None, configs };
        match fs::read(renewer.file()).and_then(|pem| Issued::read(&pem)) {
            Ok(issued) => renewer.show(issued),
            Err(error) if error.kind() == io::ErrorKind::NotFound => {}
            Err(error) => tracing::warn!(file = %renewer.file().display(), "replacing an unusable certificate: {error}"),
        }
        (renewer, Renewed(renewed))
    }

    /// Runs for ever, on a thread with a local task set: an arbiter.
    pub async fn run(mut self) {
        let AcmeSettings { name, directory } = self.settings.clone();
        let mut pause = FIRST_PAUSE;
        loop {
            while !self.until_due().is_zero() {
                sleep(self.until_due().min(LONGEST_PAUSE)).await;
            }
            tracing::info!(name, directory, "requesting a certificate");
            let renewed = self.renew().await;
            let valid_until = self.issued.as_ref().map(|issued| rfc3339(issued.until));
            if let Err(fault) = renewed {
                tracing::error!(name, valid_until, "cannot get a certificate: {fault}; retrying in {} s", pause.as_secs());
                sleep(pause).await;
                pause = (pause * 4).min(LONGEST_PAUSE);
            } else {
                tracing::info!(name, valid_until, "got a certificate");
                pause = FIRST_PAUSE;
            }
        }
    }

    /// The file of the certificate and its key.
    fn file(&self) -> PathBuf {
        self.folder.join(format!("{}.pem", self.settings.name))
    }

    fn until_due(&self) -> Duration {
        Duration::from_millis(self.issued.as_ref().map_or(0, |issued| issued.due.0.saturating_sub(Clock::new().now().wall.0)))
    }

    fn show(&mut self, issued: Issued) {
        self.configs.send_modify(|configs| (configs.for_clients, configs.until) = (Some(Arc::clone(&issued.config)), Some(issued.until)));
        self.issued = Some(issued);
    }

    async fn renew(&mut self) -> Result<(), AcmeError> {
        let pem = calls::with_client(|client| Box::pin(self.order(client))).await;
        self.configs.send_modify(|configs| configs.for_authority = None);
        let pem = pem?.into_bytes();
        self.show(Issued::read(&pem).map_err(AcmeError::Unusable)?);
        if let Err(fault) = keep(self.file(), pem).await {
            tracing::error!("the new certificate is in use, but could not be saved and will be lost on restart: {fault}");
        }
        if self.until_due().is_zero() { Err(AcmeError::Clock) } else { Ok(()) }
    }

    /// Orders a certificate. Returns its key and its chain, as PEM.
    async fn order(&self, client: Box<dyn HttpClient>) -> Result<String, AcmeError> {
        let names = [Identifier::Dns(self.settings.name.clone())];
        let mut order = self.account(client).await?.new_order(&NewOrder::new(&names)).await?;
        self.prove(&mut order).await?;
        let key = order.finalize().await?;
        Ok(key + &order.poll_certificate(&POLLING).await?)
    }

    /// The account of this node's key. The authority makes one if it knows none (RFC 8555 section 7.3.1).
    async fn account(&self, client: Box<dyn HttpClient>) -> Result<Account, AcmeError> {
        let file = self.folder.join("account.key");
        if !file.exists() {
            keep(file.clone(), Key::generate_pkcs8()?.1.secret_pkcs8_der().to_vec()).await?;
        }
        let der = fs::read(&file).map_err(|error| AcmeError::File(file.clone(), error))?;
        let key = Key::from_pkcs8_der(der.as_slice().into()).map_err(|error| AcmeError::File(file, io::Error::other(error)))?;
        let key = (key, rustls::pki_types::PrivateKeyDer::Pkcs8(der.into()));
        Ok(Account::builder_with_http(client).create_from_key(key, self.settings.directory.clone()).await?.0)
    }

    /// Shows the authority that the name leads to this node, unless it remembers that.
    async fn prove(&self, order: &mut Order) -> Result<(), AcmeError> {
        let mut authorizations = order.authorizations();
        if let Some(mut asked) = authorizations.next().await.transpose()?.filter(|asked| asked.status == AuthorizationStatus::Pending) {
            let mut challenge = asked.challenge(ChallengeType::TlsAlpn01).ok_or(AcmeError::NoChallenge)?;
            let proof = issued::proof(&self.settings.name, challenge.key_authorization().digest().as_ref()).map_err(AcmeError::Unusable)?;
            self.configs.send_modify(|configs| configs.for_authority = Some(proof));
            challenge.set_ready().await?;
        }
        let polled = order.poll_ready(&POLLING).await;
        if matches!(polled, Ok(OrderStatus::Ready)) {
            return Ok(());
        }
        // The order may only say that it has failed. The challenge says why.
        if let Some(mut asked) = order.authorizations().next().await.transpose()?
            && let Some(problem) = asked.refresh().await?.challenges.iter().find_map(|challenge| challenge.error.as_ref())
        {
            return Err(AcmeError::Unconfirmed(problem.to_string()));
        }
        Err(AcmeError::Unconfirmed(polled.map_or_else(|error| error.to_string(), |_| "no reason given".to_owned())))
    }
}

/// Replaces a file with one that only this user can read. After a crash it has the old or the new bytes.
async fn keep(file: PathBuf, secret: Vec<u8>) -> Result<(), AcmeError> {
    let (to, new) = (file.clone(), file.with_extension("new"));
    let written = spawn_blocking(move || {
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        let mut open = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&new)?;
        open.write_all(&secret)?;
        open.sync_all()?;
        fs::rename(new, to)
    });
    written.await.map_err(io::Error::other).flatten().map_err(|error| AcmeError::File(file, error))
}
