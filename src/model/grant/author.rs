//! Who has made a grant, and when (proposal 0089).

use serde::{Deserialize, Serialize};

use crate::encryption::SecretField;
use crate::record::json;
use crate::time::WallTime;

/// The longest name of an author, in bytes of JSON.
pub const MAX_AUTHOR: usize = 104;
/// How many of the first issuers in a chain of keys are remembered.
const MAX_ISSUERS: usize = 8;

/// The key or the person who has created or last changed something.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Author {
    /// The id of the key, or `PROVIDER:SUBJECT`.
    pub by: String,
    /// When that happened.
    pub at: WallTime,
    /// If that is an issued key: hashes of the names of those who have issued it and each other,
    /// the earliest first. They stay known when those keys are revoked.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    issuers: Vec<u32>,
}

/// The authors of the grants in one record of settings, each with the fingerprints of their grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Authors(pub Vec<(Author, Vec<u64>)>);

impl SecretField for Authors {
    const NAME: &str = "authors";
}

impl Author {
    /// Creates the author with the name `by`, which is truncated to [`MAX_AUTHOR`].
    ///
    /// If `by` is an issued key, `issuer` is whoever has issued it. The new author inherits the
    /// issuers of `issuer`, followed by `issuer` itself. Only the earliest `MAX_ISSUERS` stay.
    pub fn new(mut by: String, at: WallTime, issuer: Option<&Self>) -> Self {
        let mut issuers = Vec::new();
        if let Some(issuer) = issuer {
            issuers.extend(&issuer.issuers);
            issuers.push(hash_of(&issuer.by));
            issuers.truncate(MAX_ISSUERS);
        }
        by.truncate(by.floor_char_boundary(MAX_AUTHOR));
        let mut author = Self { by, at, issuers };
        // The limit is on the JSON, in which quotes and escapes take further bytes.
        while !author.is_well_formed() {
            author.by.pop();
        }
        author
    }

    /// Returns whether this author is `name`, or a key that `name` has issued, perhaps through
    /// other keys.
    pub fn descends_from(&self, name: &str) -> bool {
        self.by == name || self.issuers.contains(&hash_of(name))
    }

    /// Returns whether the name and the issuers are within their limits.
    pub fn is_well_formed(&self) -> bool {
        json::size(&self.by) <= MAX_AUTHOR && self.issuers.len() <= MAX_ISSUERS
    }
}

fn hash_of(name: &str) -> u32 {
    let [a, b, c, d, ..] = *blake3::hash(name.as_bytes()).as_bytes();
    u32::from_be_bytes([a, b, c, d])
}

impl Authors {
    /// Returns the author of the grant with that `fingerprint`, if it is known.
    pub fn of(&self, fingerprint: u64) -> Option<&Author> {
        let mut entries = self.0.iter();
        let (author, _) = entries.find(|(_, grants)| grants.contains(&fingerprint))?;
        Some(author)
    }

    /// Records `author` for the grant with that `fingerprint`.
    pub fn insert(&mut self, fingerprint: u64, author: &Author) {
        match self.0.iter_mut().find(|(known, _)| known == author) {
            Some((_, grants)) => grants.push(fingerprint),
            None => self.0.push((author.clone(), vec![fingerprint])),
        }
    }
}
