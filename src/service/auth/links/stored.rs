//! Creates, lists, verifies and revokes stored links (proposal 0072).
//!
//! 1. The log orders all writes of a link's record. So a link to a strong bucket ends with the
//!    barrier of the next read.
//! 2. A key sees and revokes its own links. An administrator sees and revokes all.
//! 3. The number of links is limited. Each new link removes some that have ended, so no job has to.

use std::cmp::Reverse;
use std::sync::Arc;

use futures_util::future::{LocalBoxFuture, join_all};
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::condition::{Change, Condition, Precondition};
use gossip_cdn_protocol::model::grant::link::Creator;
use gossip_cdn_protocol::model::grant::scope::Right;
use gossip_cdn_protocol::model::grant::stored_link::{LinkId, LinkSecret, StoredLink};
use gossip_cdn_protocol::model::grant::{Invalid, MAX_NAME, MAX_SECRET, Secret, is_key_name};
use gossip_cdn_protocol::model::owner::system::SystemRecord;
use gossip_cdn_schema::keys::path_of;
use tokio::task::spawn_blocking;

use super::{LinkVisit, folder_length};
use crate::auth::{Denial, LinkAccess, Principal, Resource, Shared};
use crate::barriers::Freshness;
use crate::blobs::WriteOptions;
use crate::{Error, Service};

/// Most links of an owner: about 5 MB on each node. Requests at the same time can exceed it by
/// their number.
const MAX_LINKS: usize = 10_000;
/// Most links of one key without the admin right.
const MAX_LINKS_OF_KEY: usize = 1000;
/// How many ended links a new one removes.
const REMOVED_AT_ONCE: usize = 16;

/// The link that a client asks for.
pub struct LinkOptions {
    /// What it is for; may be empty.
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

impl LinkOptions {
    /// Fails if no link can have these options.
    pub fn check(&self) -> Result<(), Error> {
        let why = if !is_key_name(&self.name) {
            format!(
                "The name of a link must have at most {MAX_NAME} bytes and no control characters."
            )
        } else if self
            .password
            .as_ref()
            .is_some_and(|password| password.reveal().is_empty() || !password.is_well_formed())
        {
            format!(
                "The password of a link must have 1 to {MAX_SECRET} bytes and no control \
                 characters."
            )
        } else if self.quota == Some(0) || self.quota.is_none() && !self.may_read {
            "A link for uploads needs a quota above zero.".to_owned()
        } else {
            return Ok(());
        };
        Err(Error::Invalid("bad-link", why))
    }
}

impl Service {
    /// Creates a link whose URL has that path. The caller has checked the options, and that the
    /// principal may read what the link lets others read.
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
        let secret = self
            .derive_secret(seed)
            .map_or_else(|| clock::random_bytes().map(LinkSecret), Ok)
            .map_err(Error::internal)?;
        let link = StoredLink {
            digest: secret.digest(),
            seed,
            target: self.target_of(shared)?,
            folder: folder_length(shared)?,
            path,
            name,
            creator: self.creator(principal)?,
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
        self.write_link(link.clone(), Precondition::Absent)
            .await
            .map(|()| (link, secret))
    }

    /// The working links that the principal may see, the newest first. Each has its secret if this
    /// node can derive it.
    pub async fn list_links(
        &self,
        principal: &Principal,
        freshness: &Freshness,
    ) -> Result<Vec<(StoredLink, Option<LinkSecret>)>, Error> {
        let may_manage = self.manager_of_links(principal)?;
        self.barriers.list(freshness, None, || Ok(())).await?;
        let mut links = self.checked_links().await?;
        links.retain(|(link, validity)| validity.is_ok() && may_manage(link));
        links.sort_by_key(|(link, _)| Reverse(link.created));
        let with_secret = |(link, _): (StoredLink, _)| {
            let secret = self
                .derive_secret(link.seed)
                .filter(|secret| secret.digest() == link.digest);
            (link, secret)
        };
        Ok(links.into_iter().map(with_secret).collect())
    }

    /// Revokes a stored link for good.
    pub async fn revoke_link(&self, principal: &Principal, id: LinkId) -> Result<(), Error> {
        let may_manage = self.manager_of_links(principal)?;
        self.barriers.pass().await?;
        match self.stored_link(id)? {
            Ok(link) if may_manage(&link) => self.delete_link(id).await,
            Ok(_) => Err(principal.refusal(Right::Admin).into()),
            Err(Invalid::Revoked) => Ok(()),
            Err(_) => Err(Error::NotFound(
                "no-link",
                "There is no such link. `gossip-cdn share ls` lists them.".to_owned(),
            )),
        }
    }

    /// Fails if giving a bucket a site would stop a link that takes uploads into it.
    pub fn check_no_upload_link<'a>(
        &'a self,
        bucket: &'a str,
    ) -> LocalBoxFuture<'a, Result<(), Error>> {
        Box::pin(self.check_no_upload_link_unboxed(bucket))
    }

    async fn check_no_upload_link_unboxed(&self, bucket: &str) -> Result<(), Error> {
        if self
            .buckets
            .bucket(bucket)?
            .is_none_or(|bucket| bucket.config.site.is_some())
        {
            return Ok(());
        }
        let folder = path_of(bucket, "");
        for (link, validity) in self.checked_links().await? {
            if validity.is_ok() && link.quota.is_some() && link.path.starts_with(&folder) {
                let id = link.id();
                let why = format!(
                    "A site would stop the link that takes uploads into {}. Give the site another \
                     name, or run `gossip-cdn share revoke {id}` first.",
                    link.path
                );
                return Err(Error::Conflict("upload-link", why));
            }
        }
        Ok(())
    }

    /// The proof that stands in for a link's password; `None` if it has none. Only a client that
    /// has proved the password may get it.
    pub fn password_proof(&self, secret: LinkSecret) -> Option<Secret> {
        Some(proof_of(
            secret,
            &self.stored_link(secret.id()).ok()?.ok()?.password?,
        ))
    }

    pub(super) async fn verify_stored_link(
        &self,
        secret: LinkSecret,
        visit: &LinkVisit<'_>,
        resource: Resource<'_>,
        freshness: &Freshness,
    ) -> Result<Principal, Error> {
        let id = secret.id();
        if self.stored_link(id)? == Err(Invalid::Unknown) {
            // Another node may have created it a moment ago.
            self.barriers
                .after_refusal(freshness, Resource::Blob(id.blob(self.buckets.owner)))
                .await?;
        }
        self.stored_link(id)?.map_err(Denial::Link)?;
        self.barriers.before_read(freshness, resource).await?;
        let link = self.stored_link(id)?.map_err(Denial::Link)?;
        if link.digest != secret.digest() {
            return Err(Denial::Link(Invalid::Unknown).into());
        }
        self.check_stored_link(&link).await?;
        // The password comes first, because the next check tells which GUIDs are in a folder.
        if let Some(hash) = &link.password {
            self.check_password(secret, hash, visit).await?;
        }
        let shared = self.shared_by(link.target, link.folder, resource)?;
        if !link.may_read && matches!(resource, Resource::Blob(_)) {
            return Err(Denial::Link(Invalid::Unknown).into());
        }
        Ok(Principal::Link(Arc::new(LinkAccess {
            shared,
            creator: Some(link.creator),
            may_read: link.may_read,
            uploads: link.quota.map(|_| id),
        })))
    }

    /// Fails if a link has expired, or has ended with its creator.
    pub(super) async fn check_stored_link(&self, link: &StoredLink) -> Result<(), Error> {
        self.driver
            .access()?
            .check_stored_link(link, self.now())
            .map_err(Denial::Link)?;
        if let Creator::Issued(key) = link.creator {
            self.check_key(key).await?.map_err(Denial::Link)?;
        }
        Ok(())
    }

    /// The link with that id, according to this node.
    pub(super) fn stored_link(&self, id: LinkId) -> Result<Result<StoredLink, Invalid>, Error> {
        Ok(StoredLink::of(
            &self
                .store
                .blob(id.blob(self.buckets.owner))?
                .unwrap_or_default(),
        )
        .cloned())
    }

    pub(super) async fn write_link(
        &self,
        link: StoredLink,
        precondition: Precondition,
    ) -> Result<(), Error> {
        // Two equal charges are two uploads, so neither may count as a repeat of the other.
        let name = Some(ContentHash(clock::entropy().map_err(Error::internal)?).to_string());
        let options = WriteOptions {
            condition: Condition(vec![precondition]),
            name,
            ..WriteOptions::default()
        };
        let write = options.write(
            Some(link.id().blob(self.buckets.owner)),
            Change::System(SystemRecord::Link(link).into()),
        );
        self.blobs
            .write(&Principal::Admin, write, None)
            .await
            .map(drop)
    }

    async fn delete_link(&self, id: LinkId) -> Result<(), Error> {
        match Box::pin(self.blobs.delete(
            &Principal::Admin,
            id.blob(self.buckets.owner),
            &WriteOptions::default(),
        ))
        .await
        {
            Ok(_) | Err(Error::Deleted(_) | Error::UnknownBlob) => Ok(()),
            Err(error) => Err(error),
        }
    }

    /// Rule 2, as a test for each link.
    fn manager_of_links(
        &self,
        principal: &Principal,
    ) -> Result<impl Fn(&StoredLink) -> bool + use<>, Error> {
        let creator = self.creator(principal)?;
        let is_admin = self.allows(principal, Right::Admin, Resource::Node);
        Ok(move |link: &StoredLink| is_admin || link.creator == creator)
    }

    /// All links, each with the result of checking it now.
    async fn checked_links(&self) -> Result<Vec<(StoredLink, Result<(), Invalid>)>, Error> {
        let store = self.store.clone();
        let owner = self.buckets.owner;
        let links = spawn_blocking(move || store.links(owner))
            .await
            .map_err(|_| Error::Stopped)??;
        let access = self.driver.access()?;
        let now = self.now();
        let checked = links.into_iter().map(|link| {
            let validity = access.check_stored_link(&link, now);
            (link, validity)
        });
        Ok(checked.collect())
    }

    /// Rule 3.
    async fn make_room_for_link(&self, principal: &Principal) -> Result<(), Error> {
        let links = self.checked_links().await?;
        let creator = self.creator(principal)?;
        // Neither a wrong clock nor a node that lags behind a new network secret may remove a link
        // that works.
        let has_ended = |(link, validity): &&(StoredLink, _)| {
            *validity == Err(Invalid::Revoked) || Some(link.until) <= self.reached_time()
        };
        join_all(
            links
                .iter()
                .filter(has_ended)
                .take(REMOVED_AT_ONCE)
                .map(|(link, _)| self.delete_link(link.id())),
        )
        .await;
        let working = || links.iter().filter(|(_, validity)| validity.is_ok());
        let is_over_share = working()
            .filter(|(link, _)| link.creator == creator)
            .count()
            >= MAX_LINKS_OF_KEY;
        if working().count() >= MAX_LINKS
            || is_over_share && !self.allows(principal, Right::Admin, Resource::Node)
        {
            let why = format!(
                "There can be {MAX_LINKS} links, and {MAX_LINKS_OF_KEY} of one key. Revoke some, \
                 or use a signed link."
            );
            return Err(Error::Conflict("too-many-links", why));
        }
        Ok(())
    }

    /// `None` at a node without the network secret.
    fn derive_secret(&self, seed: ContentHash) -> Option<LinkSecret> {
        let key = blake3::derive_key(
            "gossip-cdn link secret 1",
            self.owner_key().ok()?.secret().reveal().as_bytes(),
        );
        blake3::keyed_hash(&key, &seed.0)
            .as_bytes()
            .first_chunk()
            .copied()
            .map(LinkSecret)
    }

    async fn hash_password(&self, secret: LinkSecret, password: &Secret) -> Result<Secret, Error> {
        self.auth
            .link_passwords
            .hash(with_secret(secret, password.reveal()))
            .await
            .map(Secret::new)
            .map_err(Error::internal)
    }

    async fn check_password(
        &self,
        secret: LinkSecret,
        hash: &Secret,
        visit: &LinkVisit<'_>,
    ) -> Result<(), Denial> {
        if visit
            .proof
            .is_some_and(|proof| proof_of(secret, hash).matches(proof))
        {
            return Ok(());
        }
        let given = with_secret(secret, visit.password.ok_or(Denial::LinkPassword)?);
        match self
            .auth
            .link_passwords
            .check(&given, hash.reveal(), visit.sender.address)
            .await
        {
            Ok(true) => Ok(()),
            Ok(false) => Err(Denial::LinkPassword),
            Err(wait) => Err(Denial::TooManyGuesses(
                u32::try_from(wait.as_secs() + 1).unwrap_or(u32::MAX),
            )),
        }
    }
}

/// What is hashed for a password. With the secret in it, the record alone is of no use for
/// guessing.
fn with_secret(secret: LinkSecret, password: &str) -> String {
    format!("{secret} {password}")
}

fn proof_of(secret: LinkSecret, hash: &Secret) -> Secret {
    Secret::new(
        ContentHash(blake3::derive_key(
            "gossip-cdn link proof 1",
            with_secret(secret, hash.reveal()).as_bytes(),
        ))
        .to_string(),
    )
}
