//! Records who has made each fact in a record of settings.

use gossip_cdn_protocol::BlobId;
use gossip_cdn_protocol::model::encryption::Encrypted;
use gossip_cdn_protocol::model::grant::author::{Author, Authors};

use super::{Fact, Kind};
use crate::auth::Principal;
use crate::blobs::Blobs;

impl Fact {
    /// Returns whether this fact gives or deletes something. Only such a fact has an author.
    pub(super) fn is_active(&self) -> bool {
        matches!(self.kind, Kind::Grant | Kind::Deletion)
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
        Author::new(self.trail.name_of(principal), self.driver.now())
    }

    /// Decrypts the authors in the record `blob`. Without its key, they are unknown.
    pub(super) fn open_authors(
        &self,
        blob: BlobId,
        stored: Option<&Encrypted<Authors>>,
    ) -> Authors {
        let open = |stored| self.encryption.keyring().ok()?.decrypt(blob, stored).ok();
        stored.and_then(open).unwrap_or_default()
    }

    /// Returns the authors that the record `blob` has after `principal` has changed its facts from
    /// `before` to `after`. A node without a key records none, so that it can still take access
    /// away.
    pub(crate) fn sign_facts(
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
        let earlier = self.open_authors(blob, stored);
        let latest = self.author(principal);
        let mut authors = Authors::default();
        for fact in after.iter().filter(|fact| fact.is_active()) {
            let fingerprint = fact.fingerprint();
            if !before.contains(fact) {
                authors.insert(fingerprint, &latest);
            } else if let Some(author) = earlier.of(fingerprint) {
                authors.insert(fingerprint, author);
            }
        }
        if authors.0.is_empty() {
            return None;
        }
        self.encryption.keyring().ok()?.encrypt(blob, &authors).ok()
    }
}
