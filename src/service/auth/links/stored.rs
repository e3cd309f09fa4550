//! Creates, lists, verifies and revokes stored links (proposal 0072).
//!
//! 1. The log orders all writes of a link's record. So in a strong bucket, the barrier of the next
//!    read makes a revocation take effect.
//! 2. A key sees and revokes its own links. An administrator sees and revokes all.
//! 3. The number of links is limited. Creating a link deletes some that have ended, so no
//!    background job is needed.

use std::cmp::Reverse;
use std::sync::Arc;

use futures_util::future::join_all;
use gossip_cdn_platform::clock;
use gossip_cdn_platform::threads::spawn_blocking;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::grant::identity::Subject;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_protocol::model::grant::stored_link::{LinkId, LinkKey, LinkSecret, StoredLink};
use gossip_cdn_protocol::model::grant::{
    Creator, Invalid, MAX_NAME, MAX_SECRET, Secret, is_key_name,
};
use gossip_cdn_protocol::model::owner::system::SystemRecord;

use super::{LinkVisit, folder_length};
use crate::admin::consequences::link_fact;
use crate::auth::{Denial, Identity, LinkAccess, Principal, Resource, Shared};
use crate::barriers::Freshness;
use crate::blobs::WriteOptions;
use crate::{Error, Service};

/// The maximum number of links of an owner: about 5 MB on each node. Concurrent requests can each
/// add one more.
const MAX_LINKS: usize = 10_000;
/// The maximum number of links of one key without the admin right.
const MAX_LINKS_OF_KEY: usize = 1000;
/// How many ended links are deleted when a new link is created.
const REMOVED_AT_ONCE: usize = 16;

/// The link that a client asks for.
pub struct LinkOptions {
    /// What the link is for; may be empty.
    pub name: String,
    /// For how many seconds it is valid.
    pub seconds: u64,
    /// The password that it needs.
    pub password: Option<Secret>,
    /// Whether it allows downloads and lists.
    pub may_read: bool,
    /// How many bytes may be uploaded with it; `None` if it allows no uploads.
    pub quota: Option<u64>,
}

/// Decides which links a principal may see and revoke: its own, or all if it is an administrator.
struct LinkRights {
    creator: Creator,
    is_admin: bool,
}

impl LinkOptions {
    /// Fails if the name, the password or the quota is not valid for a link.
    pub fn check(&self) -> Result<(), Error> {
        if !is_key_name(&self.name) {
            let why = format!(
                "The name of a link must have at most {MAX_NAME} bytes and no control characters."
            );
            return Err(Error::Invalid("bad-link", why));
        }
        if let Some(password) = &self.password
            && (password.reveal().is_empty() || !password.is_well_formed())
        {
            let why = format!(
                "The password of a link must have 1 to {MAX_SECRET} bytes and no control \
                 characters."
            );
            return Err(Error::Invalid("bad-link", why));
        }
        // Only a link with a quota accepts uploads.
        let allows_nothing = !self.may_read && self.quota.is_none();
        if allows_nothing || self.quota == Some(0) {
            let why = "A link for uploads needs a quota above zero.";
            return Err(Error::Invalid("bad-link", why.to_owned()));
        }
        Ok(())
    }
}

impl Service {
    /// Creates a stored link whose URL has the path `path`, and returns it with its secret. The
    /// caller has checked the options, and that the principal may read what the link lets others
    /// read.
    pub async fn create_link(
        &self,
        principal: &Principal,
        shared: &Shared,
        path: String,
        options: LinkOptions,
    ) -> Result<(StoredLink, LinkSecret), Error> {
        let LinkOptions {
            name,
            seconds,
            password,
            may_read,
            quota,
        } = options;
        let until = self.end_of_link(principal, seconds)?;
        if may_read {
            self.authorize_sharing(principal, shared)?;
        }
        if quota.is_some() {
            self.authorize_upload_link(principal, shared)?;
        }
        self.make_room_for_link(principal).await?;
        self.prepare_link(shared).await?;

        let seed = ContentHash(clock::entropy().map_err(Error::internal)?);
        // A node without the network secret draws a random secret. The URL of such a link cannot be
        // shown again later.
        let secret = match self.link_key() {
            Some(key) => key.token_for(seed),
            None => LinkSecret(clock::random_bytes().map_err(Error::internal)?),
        };
        let mut subject = None;
        if let Some(creator) = principal.subject() {
            let blob = secret.id().blob(self.buckets.owner);
            subject = Some(self.encryption.keyring()?.encrypt(blob, creator)?);
        }
        let mut link = StoredLink {
            authors: None,
            subject,
            digest: secret.digest(),
            seed,
            target: self.target_of(shared)?,
            folder: folder_length(shared)?,
            path,
            name,
            creator: self.live_creator(principal)?,
            generation: self.key_generation()?,
            created: self.now(),
            until,
            password: match password {
                Some(password) => Some(self.hash_password(secret, &password).await?),
                None => None,
            },
            may_read,
            quota,
            used: 0,
        };
        let blob = link.id().blob(self.buckets.owner);
        let facts = [link_fact(&link)];
        link.authors = self
            .blobs
            .updated_authors(blob, None, principal, &[], &facts);
        self.write_link(link.clone(), Precondition::Absent).await?;
        Ok((link, secret))
    }

    /// Lists the valid links that the principal may see, the newest first. Each comes with its
    /// secret if this node can derive it.
    pub async fn list_links(
        &self,
        principal: &Principal,
        freshness: &Freshness,
    ) -> Result<Vec<(StoredLink, Option<LinkSecret>)>, Error> {
        let rights = self.link_rights(principal)?;
        // This only passes the barrier. The links are read afterwards, on a blocking thread.
        self.barriers.list(freshness, None, || Ok(())).await?;

        let access = self.driver.access()?;
        let mut links = Vec::new();
        for (link, validity) in self.checked_links().await? {
            if validity.is_ok() && self.may_manage(&rights, &link)? {
                let kept_key = access.ledger().kept_link_key(link.generation);
                // The derived secret is wrong if the link got a random one, or was made under a
                // network secret that was not kept.
                let secret = kept_key
                    .or_else(|| self.link_key())
                    .map(|key| key.token_for(link.seed))
                    .filter(|secret| secret.digest() == link.digest);
                links.push((link, secret));
            }
        }
        links.sort_by_key(|(link, _)| Reverse(link.created));
        Ok(links)
    }

    /// Revokes a stored link permanently. Succeeds if it is already revoked.
    pub async fn revoke_link(&self, principal: &Principal, id: LinkId) -> Result<(), Error> {
        let rights = self.link_rights(principal)?;
        self.barriers.pass().await?;
        match self.stored_link(id)? {
            Ok(link) if self.may_manage(&rights, &link)? => self.delete_link(id).await,
            Ok(_) => Err(principal.refusal(Action::ManageAccess).into()),
            Err(Invalid::Revoked) => Ok(()),
            Err(_) => Err(Error::NotFound(
                "no-link",
                "There is no such link. `gossip-cdn share ls` lists them.".to_owned(),
            )),
        }
    }

    /// Returns all links of the owner that work now.
    pub(crate) async fn valid_links(&self) -> Result<Vec<StoredLink>, Error> {
        let links = self.checked_links().await?.into_iter();
        let valid = links.filter(|(_, validity)| validity.is_ok());
        Ok(valid.map(|(link, _)| link).collect())
    }

    /// Returns all links of the owner that work now, and allow downloads.
    pub(crate) async fn reading_links(&self) -> Result<Vec<StoredLink>, Error> {
        let mut links = self.valid_links().await?;
        links.retain(|link| link.may_read);
        Ok(links)
    }

    /// Returns the proof that a client can send instead of a link's password; `None` if the link is
    /// unknown or has no password. Only a client that has sent the right password may get the
    /// proof.
    pub fn password_proof(&self, secret: LinkSecret) -> Option<Secret> {
        let Ok(Ok(link)) = self.stored_link(secret.id()) else {
            return None;
        };
        let password_hash = link.password?;
        Some(proof_of(secret, &password_hash))
    }

    /// Checks that a stored link is valid and opens `resource`, and that the client knows its
    /// password. Returns the principal of its holder.
    pub(super) async fn verify_stored_link(
        &self,
        secret: LinkSecret,
        visit: &LinkVisit<'_>,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        let id = secret.id();
        let link = self.read_fresh_link(id, resource, freshness).await?;
        // The link was found by its id alone, so check that the client has the whole secret.
        if link.digest != secret.digest() {
            return Err(Denial::Link(Invalid::Unknown).into());
        }
        let creator = self.check_stored_link(&link).await?;

        // The password comes first, because the next check reveals which GUIDs are in a folder.
        if let Some(hash) = &link.password {
            self.check_password(secret, hash, visit).await?;
        }
        let shared = self.shared_by(link.target, link.folder, resource)?;
        // A link that only accepts uploads must not reveal which GUIDs are in its folder, so it
        // opens nothing by GUID.
        if !link.may_read && matches!(resource, Resource::Blob(_)) {
            return Err(Denial::Link(Invalid::Unknown).into());
        }

        let accepts_uploads = link.quota.is_some();
        let access = LinkAccess {
            shared,
            creator: Some((link.creator, creator)),
            may_read: link.may_read,
            uploads: accepts_uploads.then_some(id),
        };
        Ok(Identity::Link(Arc::new(access)).into())
    }

    /// Reads a link's record, after the barrier that a request for `resource` needs. Fails if the
    /// link is unknown or revoked.
    async fn read_fresh_link(
        &self,
        id: LinkId,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<StoredLink, Error> {
        if self.stored_link(id)? == Err(Invalid::Unknown) {
            // Another node may have created the link a moment ago.
            let link_record = Resource::Blob(id.blob(self.buckets.owner));
            self.barriers.after_refusal(freshness, link_record).await?;
        }
        // An unknown or revoked link is refused without a further barrier.
        self.stored_link(id)?.map_err(Denial::Link)?;

        // The barrier may bring the link's revocation, so the link is read again.
        self.barriers.before_read(freshness, resource).await?;
        Ok(self.stored_link(id)?.map_err(Denial::Link)?)
    }

    /// Returns the creator of a link. Fails if the link has expired, or if its creator's key or one
    /// of their roles has ended.
    pub(super) async fn check_stored_link(&self, link: &StoredLink) -> Result<Identity, Error> {
        self.driver
            .access()?
            .check_stored_link(link, self.now())
            .map_err(Denial::Link)?;
        let creator = match self.subject_of(link)? {
            Some(Ok(person)) => Ok(Identity::Subject(Arc::new(person))),
            Some(Err(role_ended)) => Err(role_ended),
            // A key has created the link.
            None => self.identity_of(link.creator).await?,
        };
        Ok(creator.map_err(Denial::Link)?)
    }

    /// Returns the name of the person who has created a link, if one has, and this node can read
    /// it.
    pub fn person_behind(&self, link: &StoredLink) -> Option<String> {
        Some(self.valid_subject_of(link)?.name)
    }

    /// Returns the person who has created a link. Returns `None` if a key has created it, if one of
    /// the person's roles has ended, or if this node cannot decrypt the record.
    pub(crate) fn valid_subject_of(&self, link: &StoredLink) -> Option<Subject> {
        let Ok(Some(Ok(subject))) = self.subject_of(link) else {
            return None;
        };
        Some(subject)
    }

    /// Decrypts the person who has created a link. Returns `None` if a key has created it, and the
    /// inner error if one of the person's roles has ended.
    fn subject_of(&self, link: &StoredLink) -> Result<Option<Result<Subject, Invalid>>, Error> {
        let Some(encrypted) = &link.subject else {
            return Ok(None);
        };
        let blob = link.id().blob(self.buckets.owner);
        let subject = self.encryption.keyring()?.decrypt(blob, encrypted)?;
        if self.identities()?.roles_of(&subject).is_none() {
            return Ok(Some(Err(Invalid::Revoked)));
        }
        Ok(Some(Ok(subject)))
    }

    /// Reads a link from the local store. The inner error says whether the link is unknown or
    /// revoked.
    pub(super) fn stored_link(&self, id: LinkId) -> Result<Result<StoredLink, Invalid>, Error> {
        let blob = id.blob(self.buckets.owner);
        let record = self.store.blob(blob)?.unwrap_or_default();
        Ok(StoredLink::of(&record).cloned())
    }

    /// Writes a link's record, if `precondition` holds for the existing record.
    pub(super) async fn write_link(
        &self,
        link: StoredLink,
        precondition: Precondition,
    ) -> Result<(), Error> {
        // Two uploads of the same size make equal writes. A random request name keeps one from
        // counting as a retry of the other.
        let random = clock::entropy().map_err(Error::internal)?;
        let options = WriteOptions {
            condition: Condition(vec![precondition]),
            name: Some(ContentHash(random).to_string()),
            ..WriteOptions::default()
        };
        let blob = link.id().blob(self.buckets.owner);
        let write = options.write(Some(blob), Change::System(SystemRecord::Link(link).into()));
        self.blobs.write(&Principal::ADMIN, write, None).await?;
        Ok(())
    }

    /// Deletes a link's record. Succeeds if the record is already gone.
    async fn delete_link(&self, id: LinkId) -> Result<(), Error> {
        let blob = id.blob(self.buckets.owner);
        let options = WriteOptions::default();
        match Box::pin(self.blobs.delete(&Principal::ADMIN, blob, &options)).await {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Returns the principal's rights on stored links. Fails if it has no key.
    fn link_rights(&self, principal: &Principal) -> Result<LinkRights, Error> {
        Ok(LinkRights {
            creator: self.creator(principal)?,
            is_admin: self.allows(principal, Action::ManageAccess, Resource::Node),
        })
    }

    /// Returns whether a client with these `rights` may see and revoke `link`: it is an admin, or
    /// its key has created the link, perhaps before a rotation.
    fn may_manage(&self, rights: &LinkRights, link: &StoredLink) -> Result<bool, Error> {
        Ok(rights.is_admin || self.heir_of(link.creator)? == self.heir_of(rights.creator)?)
    }

    /// Reads all links of the owner, each with whether it is valid now.
    async fn checked_links(&self) -> Result<Vec<(StoredLink, Result<(), Invalid>)>, Error> {
        let store = self.store.clone();
        let owner = self.buckets.owner;
        let links = spawn_blocking(move || store.links(owner))
            .await
            .map_err(|_| Error::Stopped)??;
        let access = self.driver.access()?;
        let now = self.now();
        let checked = links.into_iter().map(|link| {
            let mut validity = access.check_stored_link(&link, now);
            if let Ok(Some(Err(why))) = self.subject_of(&link) {
                validity = validity.and(Err(why));
            }
            (link, validity)
        });
        Ok(checked.collect())
    }

    /// Deletes some links that have ended, and then fails if the owner or the principal's key has
    /// too many valid links to create another.
    async fn make_room_for_link(&self, principal: &Principal) -> Result<(), Error> {
        let links = self.checked_links().await?;
        let creator = self.creator(principal)?;

        let deletions = links
            .iter()
            .filter(|(link, validity)| self.has_link_ended(link, *validity))
            .take(REMOVED_AT_ONCE)
            .map(|(link, _)| self.delete_link(link.id()));
        // A failed deletion is tried again with the next new link.
        join_all(deletions).await;

        let valid_links = || links.iter().filter(|(_, validity)| validity.is_ok());
        let links_of_key = valid_links()
            .filter(|(link, _)| link.creator == creator)
            .count();
        let is_key_at_limit = links_of_key >= MAX_LINKS_OF_KEY
            && !self.allows(principal, Action::ManageAccess, Resource::Node);
        if valid_links().count() >= MAX_LINKS || is_key_at_limit {
            let why = format!(
                "There can be {MAX_LINKS} links, and {MAX_LINKS_OF_KEY} of one key. Revoke some, \
                 or use a signed link."
            );
            return Err(Error::Conflict("too-many-links", why));
        }
        Ok(())
    }

    /// Returns whether a link is certain never to work again, so that its record can be deleted.
    ///
    /// It is not enough that the link is invalid at this node, whose clock may be wrong, or which
    /// may not have the new network secret yet.
    fn has_link_ended(&self, link: &StoredLink, validity: Result<(), Invalid>) -> bool {
        validity == Err(Invalid::Revoked)
            || self.reached_time().is_some_and(|now| link.until <= now)
    }

    /// Returns the key from which the secrets of new links are derived, or `None` at a node without
    /// the network secret.
    fn link_key(&self) -> Option<LinkKey> {
        Some(LinkKey::of(&self.owner_key().ok()?.secret()))
    }

    /// Hashes a link's password for its record.
    async fn hash_password(&self, secret: LinkSecret, password: &Secret) -> Result<Secret, Error> {
        let input = with_secret(secret, password.reveal());
        let hash = self.auth.link_passwords.hash(input).await;
        hash.map(Secret::new).map_err(Error::internal)
    }

    /// Checks that the client has sent the password whose hash is `hash`, or the proof that it has
    /// sent that password earlier.
    async fn check_password(
        &self,
        secret: LinkSecret,
        hash: &Secret,
        visit: &LinkVisit<'_>,
    ) -> Result<(), Denial> {
        if let Some(proof) = visit.proof
            && proof_of(secret, hash).matches(proof)
        {
            return Ok(());
        }

        let password = visit.password.ok_or(Denial::LinkPassword)?;
        let input = with_secret(secret, password);
        let passwords = &self.auth.link_passwords;
        match passwords
            .check(&input, hash.reveal(), visit.sender.address)
            .await
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(Denial::LinkPassword),
            Err(wait) => {
                let seconds = u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX);
                Err(Denial::TooManyGuesses(seconds))
            }
        }
    }
}

/// Prefixes a password with the link's secret before it is hashed. The link's record does not
/// contain the secret, so the record alone is of no use for guessing the password.
fn with_secret(secret: LinkSecret, password: &str) -> String {
    format!("{secret} {password}")
}

/// Derives the proof of a link's password from the link's secret and the password's hash.
fn proof_of(secret: LinkSecret, hash: &Secret) -> Secret {
    let input = with_secret(secret, hash.reveal());
    let proof = blake3::derive_key("gossip-cdn link proof 1", input.as_bytes());
    Secret::new(ContentHash(proof).to_string())
}
