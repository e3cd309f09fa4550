//! Authentication: looks up a key by its id, and verifies its secret.
//!
//! The form of an id says which kind of key it names:
//!
//! - `GCDN` and 16 hexadecimal digits: an issued key. Only the ledger decides, even if the root key
//!   has the same id.
//! - `admin-` and a GUID: the admin key in the node's data folder.
//! - `session/` and five more fields: a session, which stands in for one of the other keys.
//! - `GTMP`, 16 hexadecimal digits, a slash and a token: a temporary key.
//! - Any other: the root key in the node's configuration, or else an issued key with that chosen
//!   id.
//!
//! Every request reads the ledger from the driver's latest snapshot, so a revocation takes effect
//! immediately, and no request waits for the driver. An open node has no keys. For S3 clients,
//! which must sign with something, it accepts the well-known [`DEMO_KEY`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::address::is_private;
use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_protocol::model::grant::ledger::{Ledger, LedgerEntry};
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, Secret, is_chosen_id};
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_server::request::Sender;
use prometheus_client::metrics::counter::Counter;

use super::leaks::LeakGuard;
use super::links::LinkUploads;
use super::oidc::Directory;
use super::rotation::KeyUses;
use super::{Denial, Identity, Principal, SessionId, Throttle, is_temporary_id};
use crate::readiness::joining::Duty;
use crate::{Error, Service};

/// The key id that an open node accepts from S3 clients.
pub const DEMO_KEY: &str = "gossip";
/// The secret of [`DEMO_KEY`]. Everybody knows it, so it proves nothing.
pub const DEMO_SECRET: &str = "gossip-cdn";
/// The maximum number of link signatures that a node caches: about a megabyte.
const MAX_SIGNATURES: usize = 16_384;
/// The pauses between lookups of an unknown key, in milliseconds. Another node may have issued the
/// key a moment ago.
const LOOKUP_PAUSES_MS: [u64; 3] = [20, 100, 400];
/// How many times a request checks whether the node has received the ledger. With their pauses, the
/// checks outlast a few rounds of gossip.
const LEDGER_CHECKS: u32 = 50;
/// The pause between two checks for the ledger.
const LEDGER_PAUSE: Duration = Duration::from_millis(100);

/// The key in a node's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootKey {
    /// The id, which the operator chooses.
    pub id: String,
    /// The secret.
    pub secret: Secret,
}

impl RootKey {
    /// Returns whether the secret is MinIO's default password, which everybody knows.
    pub fn is_well_known(&self) -> bool {
        self.secret.reveal() == "minioadmin"
    }
}

/// A key that this node knows.
pub struct KnownKey {
    /// The secret.
    pub secret: Secret,
    /// The principal of a client that proves that it knows the secret.
    pub principal: Principal,
}

/// An issued key that was found in the ledger.
struct LedgerKey {
    key: IssuedKey,
    /// Whether the key is valid now.
    validity: Result<(), Invalid>,
}

/// The state of authentication that all workers share.
#[derive(Debug)]
pub struct AuthState {
    /// Hashes of the public key, signature and signed bytes of valid link signatures.
    pub(super) signatures: Cache<blake3::Hash, ()>,
    /// Counts the link signatures that the node had to verify.
    pub signatures_verified: Counter,
    /// Counts the keys that crossed a network unencrypted.
    pub plain_keys: Counter,
    /// The failed logins.
    pub throttle: Throttle,
    pub(super) leaks: LeakGuard,
    pub(super) link_passwords: Passwords,
    pub(super) link_uploads: LinkUploads,
    pub(super) key_uses: KeyUses,
    pub(super) directory: Directory,
    /// Held while a signer of temporary keys is looked up or issued, so that a node issues one.
    pub(super) issuing_signer: tokio::sync::Mutex<()>,
}

impl LedgerKey {
    /// Returns the secret of an issued key, with the principal that a client gets if it proves that
    /// it knows this secret.
    ///
    /// For an expired or otherwise invalid key, that principal is [`Identity::Rejected`], which
    /// tells the client the reason. But if a person has chosen the key's secret, this fails at once
    /// and yields no secret: the operator may use that secret again, so nobody may test guesses
    /// against it.
    fn into_known_key(self) -> Result<KnownKey, Invalid> {
        // A signer only encrypts session tokens. No client may authenticate with it.
        if self.key.is_signer() {
            return Err(Invalid::Unknown);
        }
        let secret = self.key.secret.clone();
        let principal = match self.validity {
            Ok(()) => Identity::Issued(Arc::new(self.key)).into(),
            Err(why) if self.key.chosen_id.is_some() => return Err(why),
            Err(why) => Principal::rejected(Denial::Key(why)),
        };
        Ok(KnownKey { secret, principal })
    }
}

impl AuthState {
    /// Creates the state. `failed_logins` is the limit of failed logins for each address and
    /// minute.
    pub(crate) fn new(failed_logins: u32) -> Self {
        Self {
            signatures: memory_cache::new(MAX_SIGNATURES),
            signatures_verified: Counter::default(),
            plain_keys: Counter::default(),
            throttle: Throttle::new(failed_logins),
            leaks: LeakGuard::new(),
            link_passwords: Passwords::default(),
            link_uploads: LinkUploads::default(),
            key_uses: KeyUses::default(),
            directory: Directory::default(),
            issuing_signer: tokio::sync::Mutex::default(),
        }
    }
}

impl Service {
    /// Returns the principal of a client that sent no credential. On an open node, which requires
    /// no keys, such a client has all rights.
    pub fn anonymous(&self) -> Principal {
        if self.settings.is_locked {
            Principal::ANONYMOUS
        } else {
            Identity::Everybody.into()
        }
    }

    /// Verifies a key whose secret the client has sent. `plain_from` is the address from which the
    /// secret crossed a network unencrypted, if it did. A wrong key is [`Identity::Rejected`] and
    /// not an error, because the request may not need any key.
    pub async fn authenticate(
        &self,
        id: &str,
        secret: &str,
        sender: Sender,
        plain_from: Option<IpAddr>,
    ) -> Result<Principal, Error> {
        if !self.accepts_secrets_from(plain_from) {
            return Ok(Principal::rejected(Denial::Plain));
        }

        let lookup = self.find_key(id).await?;
        // A secret that a person has chosen may be weak, so attempts at such a key are throttled
        // before the secret is compared.
        let guessable_key = match &lookup {
            Ok(known) => known.principal.guessable_key(),
            Err(_) => None,
        };
        if let Some(key) = guessable_key
            && let Err(denial) = self.auth.throttle.admit(sender, key).await
        {
            return Ok(Principal::rejected(denial));
        }

        let why = match lookup {
            Ok(known) if known.secret.matches(secret) => return Ok(known.principal),
            Ok(_) => Invalid::Unknown, // A wrong secret looks like an unknown id.
            Err(why) => why,
        };
        self.on_invalid(why, sender, guessable_key).await;
        Ok(Principal::rejected(Denial::Key(why)))
    }

    /// Handles an invalid credential. If it may be a guess, counts a failed login, and delays a
    /// sender that is over the limit. `guessable` is the [`Principal::guessable_key`] of the key
    /// that the client named.
    pub async fn on_invalid(&self, why: Invalid, sender: Sender, guessable: Option<u64>) {
        if self.settings.is_locked && matches!(why, Invalid::Unknown | Invalid::Foreign) {
            self.auth.throttle.on_failed_login(sender, guessable).await;
        }
    }

    /// Returns the key id that a client has sent, if it is safe to log: it names a configured key,
    /// or has the form of a generated id. Any other text may be a secret in the wrong field.
    pub fn loggable_id(&self, id: &str) -> Option<String> {
        let admin = self.settings.admin_key.as_ref();
        let root = self.settings.root_key.as_ref();
        let is_configured =
            admin.is_some_and(|key| key.id == id) || root.is_some_and(|key| key.id == id);
        let is_safe = is_configured || id.parse::<KeyId>().is_ok();
        is_safe.then(|| id.to_owned())
    }

    /// Looks up a key or a session by its id. The caller verifies that the client knows the secret.
    pub async fn find_key(&self, id: &str) -> Result<Result<KnownKey, Invalid>, Error> {
        match SessionId::parse(id) {
            // An open node requires no keys, and has no sessions.
            Some(session) if self.settings.is_locked => {
                Box::pin(self.find_session_key(session)).await
            }
            None if self.settings.is_locked && is_temporary_id(id) => {
                Box::pin(self.find_temporary_key(id)).await
            }
            Some(_) | None => self.find_lasting_key(id).await,
        }
    }

    /// Looks up any key but a session: the admin key, the root key or an issued key. An open node
    /// knows only the demo key.
    pub(super) async fn find_lasting_key(
        &self,
        id: &str,
    ) -> Result<Result<KnownKey, Invalid>, Error> {
        if let Some(key) = self.find_configured_key(id) {
            return Ok(Ok(key));
        }
        // Only a node that requires keys has issued ones. Their ids are generated or chosen by a
        // person.
        let may_be_issued =
            self.settings.is_locked && (id.parse::<KeyId>().is_ok() || is_chosen_id(id));
        if !may_be_issued {
            return Ok(Err(Invalid::Unknown));
        }
        let lookup = self.find_in_ledger(|ledger| ledger.find(id)).await?;
        Ok(lookup.and_then(LedgerKey::into_known_key))
    }

    /// Looks up an access key that was not issued through the API: the admin key or the root key.
    /// An open node, which requires no keys, knows only the demo key instead.
    fn find_configured_key(&self, id: &str) -> Option<KnownKey> {
        if !self.settings.is_locked {
            return (id == DEMO_KEY).then(|| KnownKey {
                secret: Secret::new(DEMO_SECRET),
                principal: Identity::Everybody.into(),
            });
        }
        if let Some(admin) = &self.settings.admin_key
            && admin.id == id
        {
            return Some(KnownKey {
                secret: admin.secret.clone(),
                principal: Principal::ADMIN,
            });
        }
        if let Some(root) = &self.settings.root_key
            && root.id == id
        {
            return Some(KnownKey {
                secret: root.secret.clone(),
                principal: Identity::Root.into(),
            });
        }
        None
    }

    /// Returns whether the key or session with that id is still valid. The client has proved its
    /// secret earlier.
    pub async fn is_valid_key(&self, id: &str) -> Result<bool, Error> {
        let lookup = self.find_key(id).await?;
        Ok(lookup.is_ok_and(|known| known.principal.has_key()))
    }

    /// Returns the issued key with that id, if it is still valid.
    pub(super) async fn valid_key(&self, id: KeyId) -> Result<Result<IssuedKey, Invalid>, Error> {
        let lookup = self.find_in_ledger(|ledger| ledger.entry(id)).await?;
        Ok(lookup.and_then(|found| found.validity.map(|()| found.key)))
    }

    /// Looks up a key in the ledger with `find`, and checks whether the key is valid now. An
    /// unknown key is looked up again a few times, because another node may have just issued it.
    async fn find_in_ledger(
        &self,
        find: impl Fn(&Ledger) -> Result<&LedgerEntry, Invalid>,
    ) -> Result<Result<LedgerKey, Invalid>, Error> {
        self.settings.joining.check(Duty::Clients)?;
        let mut pauses = LOOKUP_PAUSES_MS.into_iter();
        loop {
            let access = self.driver.access()?;
            match find(access.ledger()) {
                Ok(entry) => {
                    let key = entry.key.clone();
                    // A key that can only read the metrics works even if this node misses
                    // revocations, because they are how an operator learns of the failed store.
                    let is_for_metrics = !key.is_signer() && key.scope.is_only_for_metrics();
                    if !is_for_metrics {
                        self.require_up_to_date_revocations()?;
                    }
                    let validity = access.check_key(&key, self.now());
                    return Ok(Ok(LedgerKey { key, validity }));
                }
                // Pause below, and look again.
                Err(Invalid::Unknown) => self.require_up_to_date_revocations()?,
                Err(why) => return Ok(Err(why)),
            }

            let Some(pause) = pauses.next() else {
                return Ok(Err(Invalid::Unknown));
            };
            self.await_ledger().await?;
            tokio::time::sleep(Duration::from_millis(pause)).await;
        }
    }

    /// Waits until this node has received the ledger of another node since its start, unless there
    /// is no other node to ask.
    ///
    /// Until then the node cannot distinguish a wrong credential from a new one, and a client would
    /// not try again after a 401.
    pub async fn await_ledger(&self) -> Result<(), Error> {
        for _ in 0..LEDGER_CHECKS {
            if self.driver.access()?.knows_all_keys() {
                return Ok(());
            }
            tokio::time::sleep(LEDGER_PAUSE).await;
        }
        Err(Error::Busy(
            1,
            "This node has just started, and does not know all keys yet. Try again, or use \
             another node."
                .to_owned(),
        ))
    }

    /// Returns whether the node accepts a secret that came unencrypted from `plain_from`; `None`
    /// means that it did not cross a network unencrypted. Counts unencrypted secrets, and warns
    /// about the first.
    pub fn accepts_secrets_from(&self, plain_from: Option<IpAddr>) -> bool {
        let Some(from) = plain_from else { return true };
        let earlier_count = self.auth.plain_keys.inc();
        if earlier_count == 0 {
            tracing::warn!(
                %from,
                "a client sent its key over plain HTTP, where others can read it; set up a TLS \
                 certificate and use https://"
            );
        }
        self.settings.plain_keys || is_private(from)
    }
}
