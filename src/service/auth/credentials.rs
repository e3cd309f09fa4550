//! Authentication: looks up a key by its id, and verifies its secret.
//!
//! | id | key |
//! |---|---|
//! | `GCDN` and 16 hexadecimal digits | an issued key. Only the ledger decides, even if the root key has the same id |
//! | `admin-` and a GUID | the admin key in the node's data folder |
//! | `session/` and five more parts | a session, which stands in for one of the other keys |
//! | any other | the root key in the node's configuration, or else an issued key with that chosen id |
//!
//! Every request reads the ledger from the driver's latest snapshot, so a revocation takes effect
//! immediately, and no request waits for the driver. An open node has no keys. For S3 clients,
//! which must sign with something, it accepts the well-known [`DEMO_KEY`].

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::address::is_private;
use gossip_cdn_protocol::model::grant::ledger::{Ledger, LedgerEntry};
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, Secret, is_chosen_id};
use gossip_cdn_server::passwords::Passwords;
use gossip_cdn_server::request::Sender;
use prometheus_client::metrics::counter::Counter;
use quick_cache::sync::Cache;

use super::leaks::LeakGuard;
use super::links::LinkUploads;
use super::{Denial, Principal, SessionId, Throttle};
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
const PAUSES: [u64; 3] = [20, 100, 400];
/// How often a request checks whether the node has had the ledger, and the pause between two
/// checks. Together they outlast a few rounds of gossip.
const LEDGER_CHECKS: u32 = 50;
const LEDGER_PAUSE: Duration = Duration::from_millis(100);

/// The key in a node's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RootKey {
    /// The id, which the operator chooses.
    pub id: String,
    /// The secret.
    pub secret: Secret,
}

/// A key that this node knows.
pub struct KnownKey {
    /// The secret.
    pub secret: Secret,
    /// Who a client is that proves it knows the secret.
    pub principal: Principal,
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
}

impl AuthState {
    /// `failed_logins` is the limit for each address and minute.
    pub(crate) fn new(failed_logins: u32) -> Self {
        Self {
            signatures: Cache::new(MAX_SIGNATURES),
            signatures_verified: Counter::default(),
            plain_keys: Counter::default(),
            throttle: Throttle::new(failed_logins),
            leaks: LeakGuard::new(),
            link_passwords: Passwords::default(),
            link_uploads: LinkUploads::default(),
        }
    }
}

impl Service {
    /// The principal of a client that sent no credential.
    pub fn anonymous(&self) -> Principal {
        if self.settings.is_locked {
            Principal::Anonymous
        } else {
            Principal::Everybody
        }
    }

    /// Verifies a key whose secret the client has sent. `plain_from` is the address from which the
    /// secret crossed a network unencrypted, if it did. A wrong key is [`Principal::Rejected`] and
    /// not an error, because the request may not need any key.
    pub async fn authenticate(
        &self,
        id: &str,
        secret: &str,
        sender: Sender,
        plain_from: Option<IpAddr>,
    ) -> Result<Principal, Error> {
        if !self.accepts_secrets_from(plain_from) {
            return Ok(Principal::Rejected(Denial::Plain));
        }
        let found = self.find_key(id).await?;
        let guessable = found
            .as_ref()
            .ok()
            .and_then(|known| known.principal.guessable_key());
        if let Some(key) = guessable
            && let Err(denial) = self.auth.throttle.admit(sender, key).await
        {
            return Ok(Principal::Rejected(denial));
        }
        let why = match found {
            Ok(known) if known.secret.matches(secret) => return Ok(known.principal),
            Ok(_) => Invalid::Unknown,
            Err(why) => why,
        };
        self.on_invalid(why, sender, guessable).await;
        Ok(Principal::Rejected(Denial::Key(why)))
    }

    /// Counts a failed login if the credential may be a guess, and delays a sender that is over the
    /// limit.
    pub async fn on_invalid(&self, why: Invalid, sender: Sender, guessable: Option<u64>) {
        if self.settings.is_locked && matches!(why, Invalid::Unknown | Invalid::Foreign) {
            self.auth.throttle.on_failed_login(sender, guessable).await;
        }
    }

    /// An id that a client has sent, if it is safe to log. Any other text may be a secret in the
    /// wrong field.
    pub fn loggable_id(&self, id: &str) -> Option<String> {
        let admin = self.settings.admin_key.as_ref();
        let root = self.settings.root_key.as_ref();
        let is_configured =
            admin.is_some_and(|key| key.id == id) || root.is_some_and(|key| key.id == id);
        (is_configured || id.parse::<KeyId>().is_ok()).then(|| id.to_owned())
    }

    /// Looks up a key by its id. The caller verifies that the client knows the secret.
    pub async fn find_key(&self, id: &str) -> Result<Result<KnownKey, Invalid>, Error> {
        match SessionId::parse(id).filter(|_| self.settings.is_locked) {
            Some(session) => Box::pin(self.find_session_key(session)).await,
            None => self.find_lasting_key(id).await,
        }
    }

    /// Looks up a key that is not that of a session.
    pub(super) async fn find_lasting_key(
        &self,
        id: &str,
    ) -> Result<Result<KnownKey, Invalid>, Error> {
        let known = |secret: &Secret, principal| KnownKey {
            secret: secret.clone(),
            principal,
        };
        let settings = &self.settings;
        if !settings.is_locked {
            return Ok((id == DEMO_KEY)
                .then(|| known(&Secret::new(DEMO_SECRET), Principal::Everybody))
                .ok_or(Invalid::Unknown));
        }
        let admin = settings
            .admin_key
            .as_ref()
            .filter(|key| key.id == id)
            .map(|key| known(&key.secret, Principal::Admin));
        let root = || {
            settings
                .root_key
                .as_ref()
                .filter(|key| key.id == id)
                .map(|key| known(&key.secret, Principal::Root))
        };
        if let Some(configured) = admin.or_else(root) {
            return Ok(Ok(configured));
        }
        if id.parse::<KeyId>().is_err() && !is_chosen_id(id) {
            return Ok(Err(Invalid::Unknown));
        }
        Ok(self
            .issued_key(|ledger| ledger.find(id))
            .await?
            .and_then(|(key, validity)| match validity {
                Ok(()) => Ok(KnownKey {
                    secret: key.secret.clone(),
                    principal: Principal::Issued(Arc::new(key)),
                }),
                // A chosen secret may be used again, so its guesses must not escape the throttle.
                Err(why) if key.chosen_id.is_some() => Err(why),
                Err(why) => Ok(known(&key.secret, Principal::Rejected(Denial::Key(why)))),
            }))
    }

    /// Whether the key or session with that id is still valid. The client has proved its secret
    /// earlier.
    pub async fn is_valid_key(&self, id: &str) -> Result<bool, Error> {
        Ok(self
            .find_key(id)
            .await?
            .is_ok_and(|known| known.principal.require_key().is_ok()))
    }

    /// Checks that an issued key is still valid.
    pub(super) async fn check_key(&self, id: KeyId) -> Result<Result<(), Invalid>, Error> {
        Ok(self
            .issued_key(|ledger| ledger.entry(id))
            .await?
            .and_then(|(_, validity)| validity))
    }

    /// A key from the ledger, and whether it is valid now.
    async fn issued_key(
        &self,
        find: impl Fn(&Ledger) -> Result<&LedgerEntry, Invalid>,
    ) -> Result<Result<(IssuedKey, Result<(), Invalid>), Invalid>, Error> {
        self.settings.joining.check(Duty::Clients)?;
        let mut pauses = PAUSES.into_iter();
        loop {
            let access = self.driver.access()?;
            let found = find(access.ledger())
                .map(|entry| (entry.key.clone(), access.check_key(&entry.key, self.now())));
            match (found, pauses.next()) {
                (Err(Invalid::Unknown), Some(pause)) => {
                    self.await_ledger().await?;
                    tokio::time::sleep(Duration::from_millis(pause)).await;
                }
                (found, _) => return Ok(found),
            }
        }
    }

    /// Waits until this node has had the ledger of another node since its start, if there is one to
    /// ask. Until then it cannot tell a wrong credential from a new one, and a client would not try
    /// again after a 401.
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

    /// Whether the node accepts a secret that came unencrypted from that address. Warns about the
    /// first such secret.
    fn accepts_secrets_from(&self, plain_from: Option<IpAddr>) -> bool {
        let Some(from) = plain_from else { return true };
        if self.auth.plain_keys.inc() == 0 {
            tracing::warn!(%from, "a client sent its key over plain HTTP, where others can read it; set up a TLS certificate and use https://");
        }
        self.settings.plain_keys || is_private(from)
    }
}
