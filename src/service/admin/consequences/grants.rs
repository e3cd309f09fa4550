//! Lists who can reach what, and by which grant. The caller has checked that the client may manage
//! access.

use gossip_cdn_protocol::model::encryption::Encrypted;
use gossip_cdn_protocol::model::grant::author::{Author, Authors};
use gossip_cdn_protocol::model::grant::identity::Identities;
use gossip_cdn_protocol::model::grant::policy::{Action, Truth};
use gossip_cdn_protocol::model::grant::stored_link::StoredLink;
use gossip_cdn_protocol::model::object::Acl;
use gossip_cdn_protocol::model::owner::system::OwnerSettings;
use gossip_cdn_protocol::{BlobId, WallTime};
use gossip_cdn_schema::access::audit::GrantResponse;
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_store::ListedObject;

use super::credentials::invitation_fact;
use super::{Fact, Kind, Topic, identity_facts, key_fact, link_fact};
use crate::{Error, Service};

/// The most public files that are listed for one bucket.
const MAX_FILES: usize = 1000;

/// Which grants to list.
#[derive(Debug, Default)]
pub struct GrantFilter {
    /// Only those that may reach something under `BUCKET` or `BUCKET/PREFIX`; empty for all.
    pub path: String,
    /// Only those that this key has made, or a key that it has issued, and so on.
    pub created_by: Option<String>,
    /// Only those that were made since then, or at an unknown time.
    pub since: Option<WallTime>,
    /// Whether to read every object, to find those with a public ACL.
    pub includes_files: bool,
}

/// A fact that gives or deletes something, and its author if that is known.
struct Grant {
    fact: Fact,
    author: Option<Author>,
}

impl Service {
    /// Lists the grants that `filter` selects, as this node knows them.
    pub async fn grants(&self, filter: &GrantFilter) -> Result<Vec<GrantResponse>, Error> {
        self.require_locked()?;
        let mut path = filter.path.trim_start_matches('/').to_owned();
        // A bare name stands for that bucket, and not for all whose names begin with it.
        if !path.is_empty() && !path.contains('/') {
            path.push('/');
        }

        // An empty list for a mistyped name would look safe.
        if let Some((bucket, _)) = path.split_once('/') {
            self.buckets.bucket(bucket)?.ok_or(Error::UnknownBucket)?;
        }

        let mut grants = self.grants_in_settings()?;
        grants.extend(self.credential_grants().await?);
        if let Some(creator) = &filter.created_by {
            let is_theirs = |author: &Author| author.descends_from(creator);
            grants.retain(|grant| grant.author.as_ref().is_some_and(is_theirs));
        }
        // Public files have no known author, so they are added after the filter by creator.
        if filter.includes_files {
            grants.extend(self.public_files(&path).await?);
        }

        let mut listed = Vec::new();
        for Grant { fact, author } in grants {
            let is_older = match (&author, filter.since) {
                (Some(author), Some(since)) => author.at < since,
                _ => false,
            };
            if !is_older && self.may_reach(&fact, &path).await? {
                listed.push(GrantResponse {
                    kind: fact.topic,
                    name: fact.name,
                    path: fact.path,
                    text: fact.text,
                    created: author.as_ref().map(|author| rfc3339(author.at)),
                    created_by: author.map(|author| author.by),
                });
            }
        }
        listed.sort_by_cached_key(|grant| (grant.kind, grant.path.clone(), grant.text.clone()));
        Ok(listed)
    }

    /// Returns the grants in the settings of the owner, in its identities and in its buckets.
    fn grants_in_settings(&self) -> Result<Vec<Grant>, Error> {
        let mut grants = Vec::new();
        // Adds the grants among `facts`, with the authors that their record `blob` has for them.
        let mut add = |blob: BlobId, authors: Option<&Encrypted<Authors>>, facts: Vec<Fact>| {
            let authors = self.blobs.open_authors(blob, authors);
            for fact in facts.into_iter().filter(Fact::gives_or_deletes) {
                let author = authors.of(fact.fingerprint()).cloned();
                grants.push(Grant { fact, author });
            }
        };

        let owner = self.buckets.owner;
        let settings = self.owner_settings()?;
        let facts = self.encryption.facts_of_owner(&settings);
        add(OwnerSettings::blob(owner), settings.authors.as_ref(), facts);
        let identities = self.identities()?;
        let facts = identity_facts(&identities);
        add(Identities::blob(owner), identities.authors.as_ref(), facts);
        let all_buckets = self.buckets.list("", "", usize::MAX)?;
        for bucket in all_buckets {
            let name = &bucket.name;
            let facts = self
                .encryption
                .facts_of_bucket(&settings, name, &bucket.config);
            // The settings of a bucket are the record of its empty key.
            add(self.buckets.id(name, ""), bucket.authors.as_ref(), facts);
        }
        Ok(grants)
    }

    /// Returns the valid keys, stored links and invitations.
    async fn credential_grants(&self) -> Result<Vec<Grant>, Error> {
        let mut grants = Vec::new();
        for (entry, validity) in self.issued_keys()? {
            if validity.is_ok() {
                let mut fact = key_fact(&entry.key.public_id(), &entry.key.scope);
                if !entry.key.name.is_empty() {
                    fact.text += &format!(", named {:?}", entry.key.name);
                }
                let author = entry.key.author;
                grants.push(Grant { fact, author });
            }
        }
        for link in self.valid_links().await? {
            let fact = link_fact(&link);
            let author = self.author_of_link(&link);
            grants.push(Grant { fact, author });
        }
        for (id, invitation) in self.driver.access()?.ledger().invitations() {
            if invitation.until > self.now() {
                let fact = invitation_fact(id, invitation);
                let author = Some(invitation.author.clone());
                grants.push(Grant { fact, author });
            }
        }
        Ok(grants)
    }

    fn author_of_link(&self, link: &StoredLink) -> Option<Author> {
        let blob = link.id().blob(self.buckets.owner);
        let authors = self.blobs.open_authors(blob, link.authors.as_ref());
        authors.of(link_fact(link).fingerprint()).cloned()
    }

    /// Returns a grant for each object under `path` that has a public ACL. `path` is
    /// `BUCKET/PREFIX`, or empty for all buckets. These grants have no author, because no record
    /// says who has set an ACL.
    async fn public_files(&self, path: &str) -> Result<Vec<Grant>, Error> {
        let (only_bucket, prefix) = path.split_once('/').unwrap_or_default();
        let mut grants = Vec::new();
        for bucket in self.buckets.list(only_bucket, "", usize::MAX)? {
            // The list also has the buckets whose names merely begin with `only_bucket`.
            if !path.is_empty() && bucket.name != only_bucket {
                continue;
            }
            let name = &bucket.name;
            let keys = self.keys_with_public_acl(name, prefix).await?;
            for (index, key) in keys.iter().enumerate() {
                let path = format!("{name}/{key}");
                let mut text = format!("public read access to {path}");
                // The search has stopped at this key.
                if index == MAX_FILES {
                    text += ", and perhaps to later files";
                }
                let fact = Fact::new(Kind::Grant, Topic::PublicFile, &path, &path, text);
                grants.push(Grant { fact, author: None });
            }
        }
        Ok(grants)
    }

    /// Returns the keys under `prefix` with a public ACL, but at most one more than [`MAX_FILES`].
    async fn keys_with_public_acl(&self, bucket: &str, prefix: &str) -> Result<Vec<String>, Error> {
        let mut keys = Vec::new();
        let visit = |listed: ListedObject| {
            if self.has_public_acl(bucket, &listed.key)? {
                keys.push(listed.key);
            }
            let wants_more = keys.len() <= MAX_FILES;
            Ok(wants_more)
        };
        self.buckets.scan(bucket, prefix, visit).await?;
        Ok(keys)
    }

    /// Returns whether an object exists, and has a public ACL.
    pub(crate) fn has_public_acl(&self, bucket: &str, key: &str) -> Result<bool, Error> {
        let Some((_, payload)) = self.buckets.object(bucket, key)? else {
            return Ok(false);
        };
        Ok(payload
            .object()
            .is_some_and(|it| it.acl == Some(Acl::PublicRead)))
    }

    /// Returns whether the grant `fact` may give or delete something under `path`. Every grant
    /// reaches the empty path. For a key or a role, the evaluator of policies decides. For any
    /// other grant, its own path does.
    async fn may_reach(&self, fact: &Fact, path: &str) -> Result<bool, Error> {
        if path.is_empty() {
            return Ok(true);
        }
        // An invited node stores the data of all buckets.
        if fact.topic == Topic::Invitation {
            return Ok(true);
        }
        let holder = if fact.topic == Topic::Key {
            fact.name.clone()
        } else if fact.topic == Topic::Role {
            format!("role/{}", fact.name)
        } else {
            // A fact without a path, such as a domain, is about no files.
            return Ok(!fact.path.is_empty() && fact.overlaps(path));
        };
        // The holder reaches the files if it may read, list, write or delete them, or may give
        // itself such a right.
        for action in [
            Action::GetObject,
            Action::GetObjectVersion,
            Action::ListBucket,
            Action::CreateObject,
            Action::DeleteObject,
            Action::DeleteObjectVersion,
            Action::PutBucketPolicy,
            Action::ManageAccess,
        ] {
            if self.has_own_right_under(&holder, action, path).await? != Truth::No {
                return Ok(true);
            }
        }
        Ok(false)
    }
}
