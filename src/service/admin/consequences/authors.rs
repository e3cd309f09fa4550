//! Records who has made each fact in a record of settings.

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::encryption::Encrypted;
use gossip_cdn_protocol::model::grant::author::{Author, Authors};

use super::{Fact, Kind, Topic};
use crate::auth::Principal;
use crate::blobs::Blobs;

impl Fact {
    /// Returns whether this fact gives or deletes something. Only such a fact has an author.
    pub(super) fn gives_or_deletes(&self) -> bool {
        matches!(self.kind, Kind::Grant | Kind::Route | Kind::Deletion)
    }

    /// Returns whether this restriction may apply to something that `grant` gives.
    fn restricts(&self, grant: &Self) -> bool {
        // A guard restricts a site. Any other restriction is a `Deny` or a public access block,
        // which restricts public access and what policies allow.
        let topics: &[Topic] = if self.topic == Topic::Guard {
            &[Topic::Site, Topic::SiteName]
        } else {
            &[Topic::Public, Topic::BucketPolicy, Topic::Policy]
        };
        topics.contains(&grant.topic) && grant.overlaps(&self.path)
    }

    /// Returns whether this fact's path begins with `path`, or the other way round.
    pub(super) fn overlaps(&self, path: &str) -> bool {
        self.path.starts_with(path) || path.starts_with(&self.path)
    }

    /// Returns the number under which [`Authors`] know this fact.
    pub(super) fn fingerprint(&self) -> u64 {
        let hash = blake3::hash(format!("{}\n{}", self.text, self.detail).as_bytes());
        u64::from_be_bytes(hash.as_bytes().first_chunk().copied().unwrap_or_default())
    }
}

impl Blobs {
    /// Returns `principal` as the author of something that is made now.
    pub(crate) fn author(&self, principal: &Principal) -> Author {
        let issuer = principal.issued_key().and_then(|key| key.author.as_ref());
        Author::new(self.trail.name_of(principal), self.driver.now(), issuer)
    }

    /// Decrypts the authors in the record `blob`. Returns no authors if this node cannot decrypt
    /// them.
    pub(super) fn open_authors(
        &self,
        blob: BlobId,
        stored: Option<&Encrypted<Authors>>,
    ) -> Authors {
        let open = |stored| self.encryption.keyring().ok()?.decrypt(blob, stored).ok();
        stored.and_then(open).unwrap_or_default()
    }

    /// Returns the encrypted authors to store in the record `blob` when `principal` changes its
    /// facts from `before` to `after`. `principal` becomes the author of each new or widened fact,
    /// and the others keep their `stored` authors.
    ///
    /// A node that lacks the data key returns `None` instead of failing, so that it can still take
    /// access away.
    pub(crate) fn updated_authors(
        &self,
        blob: BlobId,
        stored: Option<&Encrypted<Authors>>,
        principal: &Principal,
        before: &[Fact],
        after: &[Fact],
    ) -> Option<Encrypted<Authors>> {
        if before == after {
            return stored.cloned();
        }
        let earlier_authors = self.open_authors(blob, stored);
        let new_author = self.author(principal);
        // Whoever lifts a restriction has widened the grants below it.
        let is_lifted = |fact: &&Fact| fact.kind == Kind::Restriction && !after.contains(fact);
        let lifted = Vec::from_iter(before.iter().filter(is_lifted));

        let mut authors = Authors::default();
        for fact in after.iter().filter(|fact| fact.gives_or_deletes()) {
            let fingerprint = fact.fingerprint();
            let is_widened = lifted.iter().any(|restriction| restriction.restricts(fact));
            if is_widened || !before.contains(fact) {
                authors.insert(fingerprint, &new_author);
            } else if let Some(author) = earlier_authors.of(fingerprint) {
                authors.insert(fingerprint, author);
            }
        }
        if authors.0.is_empty() {
            return None;
        }
        self.encryption.keyring().ok()?.encrypt(blob, &authors).ok()
    }
}
