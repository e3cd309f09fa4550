//! Obtains and renews the node's TLS certificates for clients, using ACME (RFC 8555) with the
//! TLS-ALPN-01 challenge (RFC 8737) on the node's own port, or with DNS-01 if the challenges are
//! delegated to the owner's name servers. Each name has its own certificate, which the nodes of an
//! owner share (`sharing`).
//!
//! 1. The node starts and runs without waiting for the certificate authority. Plain HTTP clients
//!    and other nodes need no certificate.
//! 2. The certificate and the account key are stored in the data folder, so a restart does not
//!    contact the authority.
//! 3. A certificate is renewed after two thirds of its lifetime. The old certificate stays in use
//!    until the new one has been issued.
//! 4. Each failure logs one line. The pause between attempts grows from `FIRST_PAUSE` to
//!    `LONGEST_PAUSE`. During a pause, the node still takes a certificate that another node has
//!    obtained.
//! 5. After an expulsion, and under a new network secret, every certificate is due at once, and
//!    gets a new key.
//! 6. A preview gets a certificate only while few were issued lately, so that the authority's limit
//!    remains for sites. It needs none while a wildcard certificate covers it and is being renewed.
//!    Only DNS-01 can prove a wildcard.

mod calls;
mod certificates;
pub(crate) mod files;
mod issued;
pub(crate) mod sharing;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use gossip_cdn_dns::{Dns, has_challenges_delegated};
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Service;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, HttpClient, Identifier, Key, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use rustls::pki_types::PrivateKeyDer;
use tokio::sync::Mutex;
use tokio::task::JoinHandle;
use tokio::time::{Instant, sleep};

pub(crate) use self::certificates::Certificates;
use self::certificates::{Question, is_wildcard};
use self::issued::{Generation, Issued};
use self::sharing::PeerAnswer;

/// The directory of Let's Encrypt.
pub const DIRECTORY: &str = "https://acme-v02.api.letsencrypt.org/directory";
/// The protocol that an authority asks for when it checks a name (RFC 8737 section 6.2).
const CHALLENGE: &[u8] = b"acme-tls/1";
/// The pause after a first failure. Each further one is four times as long, so there are five
/// attempts in the first hour: as many failures as Let's Encrypt allows.
const FIRST_PAUSE: Duration = Duration::from_secs(15);
/// The longest pause. The node also reads the clock this often, because the machine may sleep or
/// get another time.
const LONGEST_PAUSE: Duration = Duration::from_hours(1);
/// How often a node looks for new names, and at first how often it asks the node that orders a
/// certificate.
const SHORTEST_POLL: Duration = Duration::from_millis(500);
/// The longest interval at which a node that waits for a certificate asks the other nodes.
const LONGEST_POLL: Duration = Duration::from_secs(5);
/// How long a node waits before it first asks about a name, so that it has met the other nodes and
/// they know the name.
const FIRST_DELAY: Duration = Duration::from_secs(3);
/// After this time, a node stops waiting for a node of higher rank to get the certificate.
const TAKEOVER: Duration = Duration::from_mins(10);
/// Let's Encrypt issues 50 certificates for a domain in this time.
const WEEK: Duration = Duration::from_hours(7 * 24);
/// Once this many certificates have been issued within a week, previews get no further ones.
const MAX_FOR_PREVIEWS: usize = 25;
/// How long the authority may take to check the name, and to issue the certificate. A guess.
const POLLING: RetryPolicy = RetryPolicy::new().timeout(Duration::from_mins(2));

/// Which certificates to get, and where.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AcmeSettings {
    /// The node's own host names, in lower case. Those of its sites and origins get certificates
    /// too.
    pub names: Vec<String>,
    /// The URL of the authority's directory.
    pub directory: String,
}

/// Why an attempt brought no certificate.
#[derive(Debug, thiserror::Error)]
enum AcmeError {
    #[error(
        "{0}; check --tls-name and --acme-directory, and that this machine trusts and can reach \
         the certificate authority"
    )]
    Authority(#[from] instant_acme::Error),
    #[error(
        "the certificate authority could not validate the host name ({0}); connections to port \
         443 of that host must reach this node without a TLS-terminating proxy"
    )]
    Unconfirmed(String),
    #[error(
        "the certificate authority could not validate the host name by DNS ({0}); `gossip-cdn \
         doctor` checks the name servers"
    )]
    UnconfirmedByDns(String),
    #[error(
        "the certificate authority does not offer the challenge {0:?}; choose another one with \
         --acme-directory"
    )]
    NoChallenge(ChallengeType),
    #[error(
        "{path}: {1}; check the disk, and remove the file if it is damaged",
        path = .0.display()
    )]
    File(PathBuf, io::Error),
    #[error("cannot create or load a TLS certificate: {0}")]
    Unusable(io::Error),
    #[error("the new certificate is already due for renewal; check the clock of this machine")]
    Clock,
}

impl AcmeError {
    /// Returns whether the authority has answered with 429 (Too Many Requests).
    fn is_rate_limit(&self) -> bool {
        let Self::Authority(instant_acme::Error::Api(problem)) = self else {
            return false;
        };
        problem.status == Some(429)
    }
}

/// Keeps the certificates of all names valid, with one task for each name. `site_names` returns the
/// current names besides the node's own. Never returns, and must run in an event loop.
pub(crate) async fn run(
    certificates: Arc<Certificates>,
    service: Service,
    dns: Arc<Dns>,
    site_names: impl Fn() -> Vec<String>,
) {
    let service = Rc::new(service);
    let account_lock = Rc::default();
    let mut tasks = BTreeMap::<String, JoinHandle<()>>::new();
    let mut previous_generation = Generation::default();
    loop {
        // This fails only while the node is stopping.
        let Ok((owner_key, expulsions)) = service.key_generation() else {
            sleep(SHORTEST_POLL).await;
            continue;
        };
        let generation = Generation {
            owner_key,
            expulsions,
        };
        certificates.set_names(site_names());
        let names = names_to_renew(&certificates, &service);

        // Stop the tasks of removed names. A new generation means that a node which knew the
        // private keys is no longer trusted, so all tasks start again, to replace those keys.
        let is_new_generation = generation != previous_generation;
        previous_generation = generation;
        let obsolete = tasks.extract_if(.., |name, _| is_new_generation || !names.contains(name));
        for (name, task) in obsolete {
            task.abort();
            certificates.change(&name, |slot| slot.is_ordering = false);
        }

        for name in names {
            let renewer = Renewer {
                name: name.clone(),
                generation,
                certificates: Arc::clone(&certificates),
                service: Rc::clone(&service),
                dns: Arc::clone(&dns),
                account_lock: Rc::clone(&account_lock),
            };
            tasks
                .entry(name)
                .or_insert_with(|| actix_rt::spawn(Box::pin(renewer.run())));
        }
        sleep(SHORTEST_POLL).await;
    }
}

/// Returns the names whose certificates are to be kept valid.
fn names_to_renew(certificates: &Certificates, service: &Service) -> BTreeSet<String> {
    let mut names = certificates.names();

    // Only DNS-01 can prove a wildcard, which needs a domain at the owner's name servers. Without
    // any such domain, skip the wildcards that have no certificate yet.
    if names.iter().any(|name| is_wildcard(name))
        && let Ok(settings) = service.owner_settings()
        && settings.domains.is_empty()
    {
        names.retain(|name| !is_wildcard(name) || certificates.issued(name).is_some());
    }
    names
}

/// Counts the files in `folder` that were written within the last [`WEEK`]. Every node stores every
/// certificate, so this estimates how many the authority has issued to the owner. Blocks.
fn count_recently_issued(folder: &Path) -> usize {
    let week_ago = UNIX_EPOCH + Duration::from_millis(crate::wall().0).saturating_sub(WEEK);
    let Ok(files) = fs::read_dir(folder) else {
        return 0;
    };
    files
        .filter_map(|file| file.ok()?.metadata().ok()?.modified().ok())
        .filter(|modified| *modified > week_ago)
        .count()
}

/// How the wait for a certificate that is due has ended.
enum Turn {
    /// This node has to order the certificate.
    Order,
    /// This node has copied the certificate from another node.
    Copied,
}

/// Gets the certificate of one name, and renews it.
struct Renewer {
    name: String,
    generation: Generation,
    certificates: Arc<Certificates>,
    service: Rc<Service>,
    dns: Arc<Dns>,
    /// Held while the node's account is looked up or created.
    account_lock: Rc<Mutex<()>>,
}

impl Renewer {
    /// Gets a new certificate whenever the current one is missing or due. Never returns.
    async fn run(self) {
        let name = self.name.as_str();
        let mut pause = FIRST_PAUSE;
        let mut has_dns_failed = false;
        // In a closed network, first give the node time to meet the others, which may already have
        // the certificate.
        if self.service.settings.is_locked {
            sleep(FIRST_DELAY).await;
        }

        loop {
            while !self.time_until_due().is_zero() {
                pause = FIRST_PAUSE;
                sleep(self.time_until_due().min(LONGEST_PAUSE)).await;
            }
            if let Turn::Copied = self.wait_for_turn().await {
                continue;
            }

            // A wildcard always needs DNS-01. Other names prefer it, but try TLS-ALPN-01 after each
            // failure of DNS-01, because the authority may not see what this node sees.
            let by_dns = is_wildcard(name)
                || (!has_dns_failed && has_challenges_delegated(&self.service, name).await);
            tracing::info!(
                name,
                by_dns,
                directory = self.certificates.settings.directory,
                "requesting a certificate"
            );
            let result = self.renew(by_dns).await;
            has_dns_failed = by_dns && result.is_err();

            match result {
                Ok(()) => {
                    tracing::info!(name, valid_until = self.valid_until(), "got a certificate");
                }
                Err(error) => {
                    if error.is_rate_limit() {
                        pause = LONGEST_PAUSE;
                    }
                    self.record_failure(&error, pause);
                    pause = (pause * 4).min(LONGEST_PAUSE);
                }
            }
        }
    }

    /// Logs a failed order, and keeps this node from ordering again for `pause`.
    fn record_failure(&self, error: &AcmeError, pause: Duration) {
        tracing::error!(
            name = self.name,
            valid_until = self.valid_until(),
            "cannot get a certificate: {error}; retrying in {} s",
            pause.as_secs()
        );
        self.certificates.change(&self.name, |slot| {
            slot.paused_until = Some(Instant::now() + pause);
            slot.is_overdue = true;
            slot.last_error = Some(error.to_string());
        });
    }

    /// Returns when the certificate in use expires, as text for the log.
    fn valid_until(&self) -> Option<String> {
        let issued = self.certificates.issued(&self.name)?;
        Some(rfc3339(issued.until))
    }

    /// Polls the owner's other nodes until one of them has a newer certificate, which is then
    /// installed, or until it is this node's turn to order one. The nodes share each certificate,
    /// so only one of them has to order it.
    async fn wait_for_turn(&self) -> Turn {
        let mut waiting_since = Instant::now();
        loop {
            // Only DNS-01 can prove a wildcard, so the owner's name servers must get its challenge.
            let is_provable = !is_wildcard(&self.name)
                || has_challenges_delegated(&self.service, &self.name).await;
            let answers = sharing::ask_all(&self.service, &self.question(None)).await;

            if let Some(issued) = self.find_newer_certificate(&answers) {
                tracing::info!(
                    name = self.name,
                    valid_until = rfc3339(issued.until),
                    "got a certificate from another node"
                );
                self.install(issued).await;
                return Turn::Copied;
            }

            if !is_provable {
                self.record_unprovable();
                sleep(LONGEST_POLL).await;
                waiting_since = Instant::now();
                continue;
            }

            let waited = waiting_since.elapsed();
            let must_wait = self.certificates.is_paused(&self.name)
                || answers.iter().any(|peer| goes_first(peer, waited))
                || self.hold_back_preview().await;
            if !must_wait {
                return Turn::Order;
            }
            // The longer the wait lasts, the less often the node asks.
            sleep((waiting_since.elapsed() / 10).clamp(SHORTEST_POLL, LONGEST_POLL)).await;
        }
    }

    /// Returns the certificate in `answers` that expires last, unless this node's own lasts at
    /// least as long. Certificates of another generation are ignored, because a node that is no
    /// longer trusted may know their keys.
    fn find_newer_certificate(&self, answers: &[PeerAnswer]) -> Option<Issued> {
        let newest = answers
            .iter()
            .filter_map(|peer| Issued::parse(peer.answer.pem.clone()?).ok())
            .filter(|issued| issued.generation == self.generation)
            .max_by_key(|issued| issued.until)?;
        match self.trusted_certificate() {
            Some(current) if current.until >= newest.until => None,
            _ => Some(newest),
        }
    }

    /// Records that this wildcard's certificate cannot be ordered, because its DNS-01 challenge
    /// would not reach the owner's name servers. Warns unless the certificate was already marked as
    /// overdue.
    fn record_unprovable(&self) {
        let was_overdue = self.certificates.change(&self.name, |slot| {
            slot.last_error = Some("the name servers cannot prove this wildcard".to_owned());
            std::mem::replace(&mut slot.is_overdue, true)
        });
        if was_overdue == Some(false) {
            tracing::warn!(
                name = self.name,
                "the name servers cannot prove this wildcard; `gossip-cdn doctor` says what is \
                 missing"
            );
        }
    }

    /// Holds back the order for a single preview's host name after [`MAX_FOR_PREVIEWS`] recent
    /// certificates. That saves the rest of the authority's rate limit for the main names of sites.
    ///
    /// Returns whether the order must wait. If so, records the reason as the name's last error.
    async fn hold_back_preview(&self) -> bool {
        let site_name = self.service.sites.find(|| Some(self.name.clone()));
        let is_preview = site_name.is_some_and(|name| name.preview.is_some());
        if !is_preview || is_wildcard(&self.name) {
            return false;
        }

        let folder = self.certificates.folder.clone();
        let counting = spawn_blocking(move || count_recently_issued(&folder) >= MAX_FOR_PREVIEWS);
        // If the count has failed, waiting is the safe choice.
        let is_over_limit = counting.await.unwrap_or(true);
        if is_over_limit {
            let why = format!(
                "previews get none after {MAX_FOR_PREVIEWS} certificates in a week, unless the \
                 name servers can prove their wildcard"
            );
            self.certificates
                .change(&self.name, |slot| slot.last_error = Some(why));
        }
        is_over_limit
    }

    /// Returns the question about this name for other nodes, with the digest of a pending
    /// `challenge` if they are to answer one.
    fn question(&self, challenge: Option<Vec<u8>>) -> Question {
        Question {
            name: self.name.clone(),
            directory: self.certificates.settings.directory.clone(),
            challenge,
        }
    }

    /// Returns the certificate in use, unless a node that is no longer trusted has its key.
    fn trusted_certificate(&self) -> Option<Arc<Issued>> {
        self.certificates
            .issued(&self.name)
            .filter(|issued| !issued.generation.is_exposed_in(self.generation))
    }

    /// Returns how long it is until a new certificate is needed; zero if one is needed now.
    fn time_until_due(&self) -> Duration {
        match self.trusted_certificate() {
            Some(issued) => Duration::from_millis(issued.due.0.saturating_sub(crate::wall().0)),
            None => Duration::ZERO,
        }
    }

    /// Starts using a certificate, and saves it to its file.
    async fn install(&self, issued: Issued) {
        let pem = issued.pem.clone().into_bytes();
        self.certificates.change(&self.name, |slot| {
            slot.issued = Some(Arc::new(issued));
            slot.is_overdue = false;
            slot.last_error = None;
        });

        if let Err(error) =
            save_secret(&self.certificates, self.certificates.file(&self.name), pem).await
        {
            tracing::error!(
                "the new certificate is in use, but could not be saved and will be lost on \
                 restart: {error}"
            );
        }
    }

    /// Orders and installs a certificate. In the meantime, other nodes see that this node is
    /// ordering one.
    async fn renew(&self, by_dns: bool) -> Result<(), AcmeError> {
        self.certificates
            .change(&self.name, |slot| slot.is_ordering = true);
        let result = Box::pin(self.order_and_install(by_dns)).await;
        self.certificates.change(&self.name, |slot| {
            slot.is_ordering = false;
            slot.proof = None;
        });
        result
    }

    /// Orders a certificate and starts using it. Fails if the new certificate is already due.
    async fn order_and_install(&self, by_dns: bool) -> Result<(), AcmeError> {
        let pem = calls::with_client(|client| Box::pin(self.order(client, by_dns))).await?;
        let issued = Issued::parse(pem).map_err(AcmeError::Unusable)?;
        self.install(issued).await;

        // A new certificate that is already due suggests that this machine's clock is wrong.
        if self.time_until_due().is_zero() {
            return Err(AcmeError::Clock);
        }
        Ok(())
    }

    /// Orders a certificate, with DNS-01 if `by_dns` and otherwise with TLS-ALPN-01. Returns the
    /// text of its file: a line that names the current generation of keys, then the private key and
    /// the chain as PEM.
    async fn order(&self, client: Box<dyn HttpClient>, by_dns: bool) -> Result<String, AcmeError> {
        let names = [Identifier::Dns(self.name.clone())];
        let account = self.account(client).await?;
        let mut order = account.new_order(&NewOrder::new(&names)).await?;
        self.prove(&mut order, by_dns).await?;

        let key = order.finalize().await?;
        let chain = order.poll_certificate(&POLLING).await?;
        Ok(self.generation.label() + &key + &chain)
    }

    /// Returns this node's account at the authority, and creates the account key if it is missing.
    /// The authority creates an account for a key that it does not know (RFC 8555 section 7.3.1).
    async fn account(&self, client: Box<dyn HttpClient>) -> Result<Account, AcmeError> {
        let _lock = self.account_lock.lock().await;
        let file = self.certificates.folder.join("account.key");
        let file_error = |error| AcmeError::File(file.clone(), error);

        if !file.try_exists().map_err(file_error)? {
            let (_key, der) = Key::generate_pkcs8()?;
            save_secret(
                &self.certificates,
                file.clone(),
                der.secret_pkcs8_der().to_vec(),
            )
            .await?;
        }
        let der = files::read(&self.certificates.folder_keys, &file).map_err(file_error)?;
        let key = Key::from_pkcs8_der(der.as_slice().into())
            .map_err(|error| file_error(io::Error::other(error)))?;

        let directory = self.certificates.settings.directory.clone();
        let (account, _credentials) = Account::builder_with_http(client)
            .create_from_key((key, PrivateKeyDer::Pkcs8(der.into())), directory)
            .await?;
        Ok(account)
    }

    /// Proves to the authority that the name leads to a node of this owner, with DNS-01 or
    /// TLS-ALPN-01, and waits for its verdict. No challenge is needed if the authority remembers an
    /// earlier proof.
    async fn prove(&self, order: &mut Order, by_dns: bool) -> Result<(), AcmeError> {
        let kind = if by_dns {
            ChallengeType::Dns01
        } else {
            ChallengeType::TlsAlpn01
        };

        // The name servers serve the challenge until this guard is dropped.
        let _dns_challenge;
        let mut authorizations = order.authorizations();
        if let Some(mut authorization) = authorizations.next().await.transpose()?
            && authorization.status == AuthorizationStatus::Pending
        {
            let mut challenge = authorization
                .challenge(kind.clone())
                .ok_or(AcmeError::NoChallenge(kind))?;
            if by_dns {
                let text = challenge.key_authorization().dns_value();
                _dns_challenge = self.dns.publish(&self.service, text).await;
            } else {
                let digest = challenge.key_authorization().digest().as_ref().to_vec();
                self.share_tls_challenge(digest).await;
            }
            challenge.set_ready().await?;
        }

        let fallback_reason = match order.poll_ready(&POLLING).await {
            Ok(OrderStatus::Ready) => return Ok(()),
            Ok(_) => "no reason given".to_owned(),
            Err(error) => error.to_string(),
        };
        // The order may only say that it has failed. The challenge says why.
        let reason = challenge_error(order).await?.unwrap_or(fallback_reason);
        if by_dns {
            Err(AcmeError::UnconfirmedByDns(reason))
        } else {
            Err(AcmeError::Unconfirmed(reason))
        }
    }

    /// Prepares this node and all other nodes of the owner to answer a TLS-ALPN-01 challenge,
    /// because the authority may connect to any of them.
    async fn share_tls_challenge(&self, digest: Vec<u8>) {
        let question = self.question(Some(digest));
        self.certificates.answer(&question);
        sharing::ask_all(&self.service, &question).await;
    }
}

/// Returns whether `peer` orders the certificate instead of this node, which has waited for
/// `waited` so far. That is so if the peer is already ordering. A peer of higher rank also goes
/// first, unless it is pausing after a failure or this node has waited for `TAKEOVER`.
fn goes_first(peer: &PeerAnswer, waited: Duration) -> bool {
    if peer.answer.is_ordering {
        return true;
    }
    peer.ranks_higher && !peer.answer.is_paused && waited < TAKEOVER
}

/// Asks the authority why a challenge of `order` has failed. Returns `None` if it names no error.
async fn challenge_error(order: &mut Order) -> Result<Option<String>, AcmeError> {
    let mut authorizations = order.authorizations();
    let Some(mut authorization) = authorizations.next().await.transpose()? else {
        return Ok(None);
    };
    let challenges = &authorization.refresh().await?.challenges;
    let problem = challenges
        .iter()
        .find_map(|challenge| challenge.error.as_ref());
    Ok(problem.map(ToString::to_string))
}

/// Writes `secret` to `file` on the blocking pool, encrypted with the folder keys of
/// `certificates`.
async fn save_secret(
    certificates: &Certificates,
    file: PathBuf,
    secret: Vec<u8>,
) -> Result<(), AcmeError> {
    let path = file.clone();
    let keys = certificates.folder_keys.clone();
    let write = move || files::write(&keys, &path, &secret);
    let result = spawn_blocking(write).await.map_err(io::Error::other);
    result
        .flatten()
        .map_err(|error| AcmeError::File(file, error))
}
