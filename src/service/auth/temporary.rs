//! Temporary keys: those of STS, and those of people who have signed in (proposal 0087).
//!
//! 1. No node stores a temporary key. Its *session token* has all its terms, encrypted under the
//!    secret of a *signer*: an issued key without rights. So it works at all the owner's nodes, is
//!    issued without a majority, and ends with an expulsion like any other key.
//! 2. Its secret is a keyed hash of its id, its token and its parent's secret. The key of that hash
//!    is the signer's, so the holder cannot test guesses at a weak parent.
//! 3. Its source is looked up at each request. It ends with its parent, or with any of its roles.
//! 4. Within a node, and in the HTTP API, its id is `ID/TOKEN`.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::encryption::DataKey;
use gossip_cdn_protocol::model::grant::identity::Subject;
use gossip_cdn_protocol::model::grant::ledger::LedgerChange;
use gossip_cdn_protocol::model::grant::link::{CREATOR_BITS, LINK_BIT};
use gossip_cdn_protocol::model::grant::policy::{Action, Policy};
use gossip_cdn_protocol::model::grant::scope::KeyScope;
use gossip_cdn_protocol::model::grant::{Invalid, IssuedKey, KeyId, NEVER, Secret};
use gossip_cdn_protocol::{ContentHash, WallTime};
use gossip_cdn_schema::access::TEMPORARY_PREFIX;
use serde::{Deserialize, Serialize};

use super::{Denial, Identity, KeyRequest, KnownKey, Principal, Resource, TemporaryTerms};
use crate::admin::consequences::Consent;
use crate::{Error, Service};

/// For how many seconds a temporary key lasts unless the client says otherwise.
const DEFAULT_SECONDS: u64 = 3600;
/// For how many seconds a temporary key lasts at most.
pub(super) const MAX_SECONDS: u64 = 12 * 3600;
/// The largest session policy, in bytes, as at AWS.
const MAX_SESSION_POLICY: usize = 2048;

/// A new temporary key.
#[derive(Debug)]
pub struct TemporaryKey {
    /// Its access key id.
    pub id: String,
    /// Its secret.
    pub secret: Secret,
    /// Its session token.
    pub token: String,
    /// When it expires.
    pub until: WallTime,
}

/// What a client asks of a key from STS.
#[derive(Debug, Clone, Copy, Default)]
pub struct TemporaryRequest<'a> {
    /// For how many seconds it lasts; an hour by default.
    pub seconds: Option<u64>,
    /// The session policy.
    pub policy: Option<&'a str>,
}

/// The contents of a session token.
#[derive(Serialize, Deserialize)]
struct Terms {
    source: Source,
    until: WallTime,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    policy: Option<Policy>,
}

/// Where a temporary key has its rights from.
#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Source {
    /// The public id of a key, and its number, which changes when that key is replaced.
    Key(String, u64),
    /// A token that a client has brought to STS.
    Workload(Subject),
    /// A sign-in at the console.
    Person(Subject),
}

/// Returns whether `id` is that of a temporary key, with or without its token.
pub fn is_temporary_id(id: &str) -> bool {
    id.starts_with(TEMPORARY_PREFIX)
}

/// Returns the id under which the ledger records that a person has ended the session `id`.
///
/// The ledger treats that as the revocation of a link. So the id has the form of a link's: the
/// creator's bits come from the subject, and the others from a hash of `id`.
fn ledger_id(id: &str, subject: &Subject) -> KeyId {
    let hash = blake3::hash(id.as_bytes());
    let bits = u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default());
    KeyId(LINK_BIT | (subject.number().0 & CREATOR_BITS) | (bits & !CREATOR_BITS))
}

/// Returns the key with which `signer` encrypts session tokens. The secrets of its temporary keys
/// are derived from that key too.
fn sealing_key_of(signer: &IssuedKey) -> DataKey {
    let secret = signer.secret.reveal().as_bytes();
    ContentHash(blake3::derive_key(
        "gossip-cdn 2027 signer of sessions",
        secret,
    ))
    .into()
}

/// Derives the secret of the temporary key `id`. `sealing_key` is the key that has encrypted
/// `token`. `parent` is the secret of the parent key, if there is one.
fn secret_of_temporary_key(
    sealing_key: &DataKey,
    id: &str,
    token: &str,
    parent: Option<&Secret>,
) -> Secret {
    let inputs = [id, token, parent.map_or("", Secret::reveal)].map(str::as_bytes);
    let hash = sealing_key.keyed_hash("gossip-cdn 2027 secret of a temporary key", &inputs);
    Secret::new(ContentHash(hash).to_string())
}

impl Service {
    /// Issues a key with the rights of the principal's own key, narrowed by a session policy.
    /// `key_id` is the id with which the client has authenticated.
    pub async fn assume_own_rights(
        &self,
        principal: &Principal,
        key_id: &str,
        request: TemporaryRequest<'_>,
    ) -> Result<TemporaryKey, Error> {
        self.require_locked()?;
        principal.require_key()?;
        if matches!(principal.identity, Identity::Admin) {
            return Err(Denial::AdminKeyAtSts.into());
        }
        // This fails for a session or a temporary key, so that neither can issue another.
        let parent = self.secret_of_lasting_key(key_id, principal).await?;
        let authorizer = &self.blobs.authorizer;
        authorizer.check_not_denied(principal, Action::AssumeRole, Resource::Node)?;

        let number = principal.identity.number().unwrap_or_default();
        let source = Source::Key(key_id.to_owned(), number);
        let parent_end = principal.issued_key().map_or(NEVER, |key| key.until);
        self.issue_temporary(source, Some(&parent), request, parent_end)
            .await
    }

    /// Returns the secret of the key `key_id`, with which `principal` has authenticated. Fails if
    /// that is a session or a temporary key, or if the key was replaced meanwhile.
    async fn secret_of_lasting_key(
        &self,
        key_id: &str,
        principal: &Principal,
    ) -> Result<Secret, Error> {
        if super::is_session_id(key_id) {
            return Err(Denial::Session.into());
        }
        let key = self.find_lasting_key(key_id).await?.map_err(Denial::Key)?;
        // A key that replaces another may have the same id, but has another number.
        if key.principal.identity.number() != principal.identity.number() {
            return Err(Denial::Key(Invalid::Revoked).into());
        }
        Ok(key.secret)
    }

    /// Issues a temporary key with the rights of `source`. It lasts as long as `request` says, but
    /// not beyond `latest`. `parent` is the secret of the source, if that is a key.
    pub(super) async fn issue_temporary(
        &self,
        source: Source,
        parent: Option<&Secret>,
        request: TemporaryRequest<'_>,
        latest: WallTime,
    ) -> Result<TemporaryKey, Error> {
        let seconds = request.seconds.unwrap_or(DEFAULT_SECONDS);
        if !(1..=MAX_SECONDS).contains(&seconds) {
            let why = format!("A temporary key lasts between 1 and {MAX_SECONDS} seconds.");
            return Err(Error::Invalid("bad-period", why));
        }
        let terms = Terms {
            source,
            until: self.expiry(seconds)?.min(latest),
            policy: request.policy.map(parse_session_policy).transpose()?,
        };

        let random = u64::from_be_bytes(clock::random_bytes().map_err(Error::internal)?);
        let id = format!("{TEMPORARY_PREFIX}{random:016X}");
        let (token, sealing_key) = self.seal(&id, &terms).await?;
        Ok(TemporaryKey {
            secret: secret_of_temporary_key(&sealing_key, &id, &token, parent),
            id,
            token,
            until: terms.until,
        })
    }

    /// Returns the secret and the principal of the temporary key `ID/TOKEN`. The inner error says
    /// why the key is not valid, and the outer one that this node cannot find out.
    pub(super) async fn find_temporary_key(
        &self,
        full_id: &str,
    ) -> Result<Result<KnownKey, Invalid>, Error> {
        let (id, token) = full_id.split_once('/').unwrap_or((full_id, ""));
        let (terms, sealing_key): (Terms, _) = match self.unseal(id, token).await? {
            Ok(opened) => opened,
            Err(why) => return Ok(Err(why)),
        };
        if self.now() >= terms.until {
            return Ok(Err(Invalid::Expired(terms.until)));
        }

        let is_sign_in = matches!(terms.source, Source::Person(_));
        let mut parent_secret = None;
        let mut principal = match terms.source {
            Source::Key(parent_id, number) => {
                let Ok(parent) = self.find_lasting_key(&parent_id).await? else {
                    return Ok(Err(Invalid::Revoked));
                };
                let was_replaced = parent.principal.identity.number() != Some(number);
                if was_replaced {
                    return Ok(Err(Invalid::Revoked));
                }
                parent_secret = Some(parent.secret);
                parent.principal
            }
            Source::Workload(subject) | Source::Person(subject) => {
                let access = self.driver.access()?;
                let ledger = access.ledger();
                let has_signed_out =
                    is_sign_in && ledger.is_revoked(ledger_id(id, &subject), terms.until);
                // `roles_of` returns `None` once any of the subject's roles has ended.
                if has_signed_out || self.identities()?.roles_of(&subject).is_none() {
                    return Ok(Err(Invalid::Revoked));
                }
                Identity::Subject(Arc::new(subject)).into()
            }
        };
        // `temporary` restricts what the principal may do, so only a key from STS gets it. A person
        // who has signed in may do more, such as sharing links.
        if !is_sign_in {
            let Terms { until, policy, .. } = terms;
            principal.temporary = Some(Arc::new(TemporaryTerms { until, policy }));
        }
        let secret = secret_of_temporary_key(&sealing_key, id, token, parent_secret.as_ref());
        Ok(Ok(KnownKey { secret, principal }))
    }

    /// Ends the session `ID/TOKEN` of a person on all nodes. The client has authenticated with it.
    pub(super) async fn end_sign_in(&self, full_id: &str) -> Result<(), Error> {
        let (id, token) = full_id.split_once('/').unwrap_or((full_id, ""));
        let (terms, _): (Terms, _) = self.unseal(id, token).await?.map_err(Denial::Key)?;
        let Source::Person(subject) = terms.source else {
            let why = "A key from STS ends by itself, or with its parent key or its role.";
            return Err(Error::Conflict("no-session", why.to_owned()));
        };
        // The ledger lists ended sessions among the revoked links, until they would have expired.
        let change = LedgerChange::RevokeLink {
            id: ledger_id(id, &subject),
            until: terms.until,
            is_admin: false,
        };
        self.driver.change_ledger(change).await??;
        Ok(())
    }

    /// Encrypts `value` so that all nodes of this owner can read it, but only for `purpose`.
    /// Returns the encrypted text and the key that was used. The text begins with the signer's id.
    pub(super) async fn seal(
        &self,
        purpose: &str,
        value: &impl Serialize,
    ) -> Result<(String, DataKey), Error> {
        let signer = self.find_or_issue_signer().await?;
        let key = sealing_key_of(&signer);
        let json = serde_json::to_vec(value).map_err(Error::internal)?;
        let encrypted = key.encrypt_bytes(purpose.as_bytes(), "sealed", &json);
        let bytes = [&signer.id.0.to_be_bytes()[..], &encrypted].concat();
        Ok((URL_SAFE_NO_PAD.encode(bytes), key))
    }

    /// Decrypts a `text` that [`Self::seal`] has made for `purpose`. Returns the value, and the key
    /// that has encrypted it. The inner error says why `text` is not valid, and the outer one that
    /// this node cannot find out.
    pub(super) async fn unseal<T: serde::de::DeserializeOwned>(
        &self,
        purpose: &str,
        text: &str,
    ) -> Result<Result<(T, DataKey), Invalid>, Error> {
        let bytes = URL_SAFE_NO_PAD.decode(text).unwrap_or_default();
        let Some((signer_id, encrypted)) = bytes.split_first_chunk() else {
            return Ok(Err(Invalid::Unknown));
        };
        let signer_id = KeyId(u64::from_be_bytes(*signer_id));
        let key = match self.valid_key(signer_id).await? {
            // Only a signer counts. A client knows the secret of its own key, and could forge
            // tokens with that.
            Ok(signer) if signer.is_signer() => sealing_key_of(&signer),
            Ok(_) => return Ok(Err(Invalid::Unknown)),
            Err(why) => return Ok(Err(why)),
        };
        let Ok(json) = key.decrypt_bytes(purpose.as_bytes(), "sealed", encrypted) else {
            return Ok(Err(Invalid::Unknown));
        };
        match serde_json::from_slice(&json) {
            Ok(value) => Ok(Ok((value, key))),
            Err(_) => Ok(Err(Invalid::Unknown)),
        }
    }

    /// Returns a valid signer. Issues one if this node knows none.
    async fn find_or_issue_signer(&self) -> Result<IssuedKey, Error> {
        self.require_up_to_date_revocations()?;
        let _one_at_a_time = self.auth.issuing_signer.lock().await;
        let access = self.driver.access()?;
        let mut keys = access.ledger().entries().map(|entry| &entry.key);
        let is_usable =
            |key: &&IssuedKey| key.is_signer() && access.check_key(key, self.now()).is_ok();
        if let Some(signer) = keys.find(is_usable) {
            return Ok(signer.clone());
        }
        let request = KeyRequest {
            name: "signs temporary keys".to_owned(),
            scope: KeyScope::default(),
            until: NEVER,
            chosen: None,
            bytes: None,
        };
        self.issue_key(&Consent::by_node(), request).await
    }
}

fn parse_session_policy(text: &str) -> Result<Policy, Error> {
    let policy = if text.len() > MAX_SESSION_POLICY {
        Err(format!("it is longer than {MAX_SESSION_POLICY} bytes"))
    } else {
        Policy::of_key(text)
    };
    policy.map_err(|why| {
        let why = format!("The session policy cannot be enforced: {why}.");
        Error::Invalid("bad-policy", why)
    })
}
