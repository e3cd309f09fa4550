//! Obtains and renews the node's TLS certificates for clients, using ACME (RFC 8555) with the
//! TLS-ALPN-01 challenge (RFC 8737) on the node's own port, or with DNS-01 if that leads to the
//! owner's name servers. Each name has its own, which the nodes of an owner share (`sharing`).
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
//!    remains for sites. It needs none once its wildcard has one, which only DNS-01 can prove,
//!    unless that cannot be renewed.

mod calls;
mod certificates;
mod issued;
pub(crate) mod sharing;

use std::collections::BTreeMap;
use std::fs;
use std::io;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use gossip_cdn_dns::{Dns, has_challenges_delegated};
use gossip_cdn_platform::file::replace;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::Service;
use instant_acme::{
    Account, AuthorizationStatus, ChallengeType, HttpClient, Identifier, Key, NewOrder, Order,
    OrderStatus, RetryPolicy,
};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::{Instant, sleep};

pub(crate) use self::certificates::Certificates;
use self::certificates::{Answer, Question, is_wildcard};
use self::issued::{Generation, Issued};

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
const LOOK: Duration = Duration::from_millis(500);
/// The longest interval at which a node that waits for a certificate asks the other nodes.
const LONGEST_LOOK: Duration = Duration::from_secs(5);
/// How long a node waits before it first asks about a name, so that it has met the others and they
/// know the name.
const MEETING: Duration = Duration::from_secs(3);
/// After this time, a node stops waiting for a home that does not manage to get the certificate.
const TAKEOVER: Duration = Duration::from_mins(10);
/// Let's Encrypt issues 50 certificates for a domain in this time.
const WEEK: Duration = Duration::from_hours(7 * 24);
/// With so many certificates in a week, previews get no further ones.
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
    #[error("{path}: {1}; check the disk, and remove the file if it is damaged", path = .0.display())]
    File(PathBuf, io::Error),
    #[error("cannot create or load a TLS certificate: {0}")]
    Unusable(io::Error),
    #[error("the new certificate is already due for renewal; check the clock of this machine")]
    Clock,
}

/// Keeps the certificates of all names valid. `names` tells those besides the node's own, which may
/// change. It runs for ever, on a thread with a local task set: an arbiter.
pub(crate) async fn run(
    certificates: Arc<Certificates>,
    service: Service,
    dns: Arc<Dns>,
    names: impl Fn() -> Vec<String>,
) {
    let service = Rc::new(service);
    let account = Rc::default();
    let mut running = BTreeMap::<String, JoinHandle<()>>::new();
    let mut generation = Generation::default();
    loop {
        // This fails only while the node is stopping.
        if let Ok((owner_key, expulsions)) = service.key_generation() {
            let has_changed = std::mem::replace(
                &mut generation,
                Generation {
                    owner_key,
                    expulsions,
                },
            ) != generation;
            certificates.set_names(names());
            let mut names = certificates.names();
            if names.iter().any(|name| is_wildcard(name))
                && service
                    .owner_settings()
                    .is_ok_and(|settings| settings.domains.is_empty())
            {
                names.retain(|name| !is_wildcard(name) || certificates.issued(name).is_some());
            }
            for (name, task) in
                running.extract_if(.., |name, _| has_changed || !names.contains(name))
            {
                task.abort();
                certificates.change(&name, |slot| slot.is_ordering = false);
            }
            for name in names {
                let certificates = Arc::clone(&certificates);
                let service = Rc::clone(&service);
                let account = Rc::clone(&account);
                let renewer = Renewer {
                    name: name.clone(),
                    generation,
                    certificates,
                    service,
                    dns: Arc::clone(&dns),
                    account,
                };
                running
                    .entry(name)
                    .or_insert_with(|| actix_rt::spawn(Box::pin(renewer.run())));
            }
        }
        sleep(LOOK).await;
    }
}

/// How many files in the folder of the certificates were written within [`WEEK`]. Each node stores
/// each certificate.
fn issued_lately(folder: &std::path::Path) -> usize {
    let since = UNIX_EPOCH + Duration::from_millis(crate::wall().0).saturating_sub(WEEK);
    let files = fs::read_dir(folder).into_iter().flatten().flatten();
    files
        .filter(|file| {
            file.metadata()
                .and_then(|metadata| metadata.modified())
                .is_ok_and(|time| time > since)
        })
        .count()
}

/// Gets the certificate of one name, and renews it.
struct Renewer {
    name: String,
    generation: Generation,
    certificates: Arc<Certificates>,
    service: Rc<Service>,
    dns: Arc<Dns>,
    /// Held while the node's account is looked up or made.
    account: Rc<Mutex<()>>,
}

impl Renewer {
    async fn run(self) {
        let name = self.name.as_str();
        let mut pause = FIRST_PAUSE;
        let mut has_dns_failed = false;
        if self.service.settings.is_locked {
            sleep(MEETING).await;
        }
        loop {
            while !self.until_due().is_zero() {
                pause = FIRST_PAUSE;
                sleep(self.until_due().min(LONGEST_PAUSE)).await;
            }
            if !self.wait_for_turn().await {
                continue;
            }
            // After a failure the two challenges take turns, because the authority may not see what
            // this node sees.
            let by_dns = is_wildcard(name)
                || !has_dns_failed && has_challenges_delegated(&self.service, name).await;
            tracing::info!(
                name,
                by_dns,
                directory = self.certificates.settings.directory,
                "requesting a certificate"
            );
            let renewed = self.renew(by_dns).await;
            has_dns_failed = by_dns && renewed.is_err();
            let valid_until = self
                .certificates
                .issued(name)
                .map(|issued| rfc3339(issued.until));
            if let Err(fault) = renewed {
                if matches!(&fault, AcmeError::Authority(instant_acme::Error::Api(problem)) if problem.status == Some(429))
                {
                    pause = LONGEST_PAUSE;
                }
                tracing::error!(
                    name,
                    valid_until,
                    "cannot get a certificate: {fault}; retrying in {} s",
                    pause.as_secs()
                );
                self.certificates.change(name, |slot| {
                    slot.paused_until = Some(Instant::now() + pause);
                    slot.is_overdue = true;
                });
                pause = (pause * 4).min(LONGEST_PAUSE);
            } else {
                tracing::info!(name, valid_until, "got a certificate");
            }
        }
    }

    /// Returns true when this node is to order, and false when it has taken another node's
    /// certificate.
    async fn wait_for_turn(&self) -> bool {
        let mut start = Instant::now();
        loop {
            let is_provable = !is_wildcard(&self.name)
                || has_challenges_delegated(&self.service, &self.name).await;
            let answers = sharing::ask_all(&self.service, &self.question(None)).await;
            let theirs = answers
                .iter()
                .filter_map(|(answer, _)| Issued::read(answer.pem.clone()?).ok());
            let newest = theirs
                .filter(|issued| issued.generation == self.generation)
                .max_by_key(|issued| issued.until);
            if let Some(issued) =
                newest.filter(|new| self.unexposed().is_none_or(|own| new.until > own.until))
            {
                tracing::info!(
                    name = self.name,
                    valid_until = rfc3339(issued.until),
                    "got a certificate from another node"
                );
                self.install(issued).await;
                return false;
            }
            if !is_provable {
                if self.certificates.change(&self.name, |slot| {
                    std::mem::replace(&mut slot.is_overdue, true)
                }) == Some(false)
                {
                    tracing::warn!(
                        name = self.name,
                        "the name servers cannot prove this wildcard; `gossip-cdn doctor` says \
                         what is missing"
                    );
                }
                sleep(LONGEST_LOOK).await;
                start = Instant::now();
                continue;
            }
            let goes_first = |(answer, ranks_first): &(Answer, bool)| {
                answer.is_ordering
                    || *ranks_first && !answer.is_paused && start.elapsed() < TAKEOVER
            };
            if !self.certificates.is_paused(&self.name)
                && !answers.iter().any(goes_first)
                && !self.must_leave_orders_to_sites().await
            {
                return true;
            }
            sleep((start.elapsed() / 10).clamp(LOOK, LONGEST_LOOK)).await;
        }
    }

    async fn must_leave_orders_to_sites(&self) -> bool {
        let is_preview = self
            .service
            .sites
            .find(|| Some(self.name.clone()))
            .is_some_and(|name| name.preview.is_some());
        let folder = self.certificates.folder.clone();
        is_preview
            && !is_wildcard(&self.name)
            && spawn_blocking(move || issued_lately(&folder) >= MAX_FOR_PREVIEWS)
                .await
                .unwrap_or(true)
    }

    fn question(&self, challenge: Option<Vec<u8>>) -> Question {
        Question {
            name: self.name.clone(),
            directory: self.certificates.settings.directory.clone(),
            challenge,
        }
    }

    /// The certificate in use, unless a node that is no longer trusted has its key.
    fn unexposed(&self) -> Option<Arc<Issued>> {
        self.certificates
            .issued(&self.name)
            .filter(|issued| !issued.generation.is_exposed_in(self.generation))
    }

    fn until_due(&self) -> Duration {
        Duration::from_millis(
            self.unexposed()
                .map_or(0, |issued| issued.due.0.saturating_sub(crate::wall().0)),
        )
    }

    async fn install(&self, issued: Issued) {
        let pem = issued.pem.clone().into_bytes();
        self.certificates.change(&self.name, |slot| {
            slot.issued = Some(Arc::new(issued));
            slot.is_overdue = false;
        });
        if let Err(fault) = keep(self.certificates.file(&self.name), pem).await {
            tracing::error!(
                "the new certificate is in use, but could not be saved and will be lost on \
                 restart: {fault}"
            );
        }
    }

    async fn renew(&self, by_dns: bool) -> Result<(), AcmeError> {
        self.certificates
            .change(&self.name, |slot| slot.is_ordering = true);
        let pem = calls::with_client(|client| Box::pin(self.order(client, by_dns))).await;
        let renewed = match pem.and_then(|pem| Issued::read(pem).map_err(AcmeError::Unusable)) {
            Ok(issued) => {
                self.install(issued).await;
                if self.until_due().is_zero() {
                    Err(AcmeError::Clock)
                } else {
                    Ok(())
                }
            }
            Err(error) => Err(error),
        };
        self.certificates.change(&self.name, |slot| {
            (slot.is_ordering, slot.proof) = (false, None)
        });
        renewed
    }

    /// Orders a certificate. Returns its key and its chain, as PEM.
    async fn order(&self, client: Box<dyn HttpClient>, by_dns: bool) -> Result<String, AcmeError> {
        let names = [Identifier::Dns(self.name.clone())];
        let mut order = self
            .account(client)
            .await?
            .new_order(&NewOrder::new(&names))
            .await?;
        self.prove(&mut order, by_dns).await?;
        let key = order.finalize().await?;
        Ok(self.generation.label() + &key + &order.poll_certificate(&POLLING).await?)
    }

    /// The account of this node's key. The authority makes one if it knows none (RFC 8555 section
    /// 7.3.1).
    async fn account(&self, client: Box<dyn HttpClient>) -> Result<Account, AcmeError> {
        let _lock = self.account.lock().await;
        let file = self.certificates.folder.join("account.key");
        if !file
            .try_exists()
            .map_err(|error| AcmeError::File(file.clone(), error))?
        {
            keep(
                file.clone(),
                Key::generate_pkcs8()?.1.secret_pkcs8_der().to_vec(),
            )
            .await?;
        }
        let der = fs::read(&file).map_err(|error| AcmeError::File(file.clone(), error))?;
        let key = Key::from_pkcs8_der(der.as_slice().into())
            .map_err(|error| AcmeError::File(file, io::Error::other(error)))?;
        let key = (key, rustls::pki_types::PrivateKeyDer::Pkcs8(der.into()));
        Ok(Account::builder_with_http(client)
            .create_from_key(key, self.certificates.settings.directory.clone())
            .await?
            .0)
    }

    /// Shows the authority that the name leads to this node or another of its owner, unless it
    /// remembers that.
    async fn prove(&self, order: &mut Order, by_dns: bool) -> Result<(), AcmeError> {
        let kind = if by_dns {
            ChallengeType::Dns01
        } else {
            ChallengeType::TlsAlpn01
        };
        let unconfirmed = if by_dns {
            AcmeError::UnconfirmedByDns
        } else {
            AcmeError::Unconfirmed
        };
        let _published;
        let mut authorizations = order.authorizations();
        if let Some(mut asked) = authorizations
            .next()
            .await
            .transpose()?
            .filter(|asked| asked.status == AuthorizationStatus::Pending)
        {
            let mut challenge = asked
                .challenge(kind.clone())
                .ok_or(AcmeError::NoChallenge(kind))?;
            if by_dns {
                _published = self
                    .dns
                    .publish(&self.service, challenge.key_authorization().dns_value())
                    .await;
            } else {
                let question = self.question(Some(
                    challenge.key_authorization().digest().as_ref().to_vec(),
                ));
                self.certificates.answer(&question);
                sharing::ask_all(&self.service, &question).await;
            }
            challenge.set_ready().await?;
        }
        let polled = order.poll_ready(&POLLING).await;
        if matches!(polled, Ok(OrderStatus::Ready)) {
            return Ok(());
        }
        // The order may only say that it has failed. The challenge says why.
        if let Some(mut asked) = order.authorizations().next().await.transpose()?
            && let Some(problem) = asked
                .refresh()
                .await?
                .challenges
                .iter()
                .find_map(|challenge| challenge.error.as_ref())
        {
            return Err(unconfirmed(problem.to_string()));
        }
        Err(unconfirmed(polled.map_or_else(
            |error| error.to_string(),
            |_| "no reason given".to_owned(),
        )))
    }
}

/// Replaces a file with one that only this user can read. After a crash it has the old or the new
/// bytes.
async fn keep(file: PathBuf, secret: Vec<u8>) -> Result<(), AcmeError> {
    let to = file.clone();
    let written = spawn_blocking(move || {
        to.parent().map_or(Ok(()), fs::create_dir_all)?;
        replace(&to, &to.with_extension("new"), &secret).map(drop)
    });
    written
        .await
        .map_err(io::Error::other)
        .flatten()
        .map_err(|error| AcmeError::File(file, error))
}
