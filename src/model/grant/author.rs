//! Who has made a grant, and when (proposal 0089).

use serde::{Deserialize, Serialize};

use crate::encryption::SecretField;
use crate::record::json;
use crate::time::WallTime;

/// The longest name of an author, in bytes of JSON.
pub const MAX_AUTHOR: usize = 104;

/// The key or the person who has created or last changed something.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Author {
    /// The id of the key, or `PROVIDER:SUBJECT`.
    pub by: String,
    /// When that happened.
    pub at: WallTime,
}

/// The authors of the grants in one record of settings, each with the fingerprints of their grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Authors(pub Vec<(Author, Vec<u64>)>);

impl SecretField for Authors {
    const NAME: &str = "authors";
}

impl Author {
    /// Creates an author. A name beyond [`MAX_AUTHOR`] loses its end.
    pub fn new(mut by: String, at: WallTime) -> Self {
        by.truncate(by.floor_char_boundary(MAX_AUTHOR));
        let mut author = Self { by, at };
        while !author.is_well_formed() {
            author.by.pop();
        }
        author
    }

    /// Returns whether the name is within [`MAX_AUTHOR`].
    pub fn is_well_formed(&self) -> bool {
        json::size(&self.by) <= MAX_AUTHOR
    }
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
