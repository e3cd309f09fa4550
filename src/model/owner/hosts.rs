//! The host names under which all nodes of an owner serve the APIs and the console (proposal 0050).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::time::WallTime;

/// The most names in each list of [`ApiHosts`]; a guess. They are part of one record.
pub const MAX_HOSTS: usize = 128;
/// The most undeclared names that are noted for one key, so that it cannot crowd out those of other
/// keys.
const MAX_USED_BY_KEY: usize = 16;

/// The declared names of the API, and those that clients use without a declaration.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ApiHosts {
    /// The names that an admin has declared, each with the time of its declaration.
    pub declared: BTreeMap<String, WallTime>,
    /// The other names under which a request had a valid key, each with the id of the first such
    /// key.
    pub used: BTreeMap<String, String>,
}

impl ApiHosts {
    /// Returns whether [`Self::note_use`] would record that the access key with the id `key` has
    /// used the host `name`. Only a new name is recorded, and only within the limits on all names
    /// and on those of one access key.
    pub fn would_note(&self, name: &str, key: &str) -> bool {
        let is_known = self.used.contains_key(name) || self.declared.contains_key(name);
        if is_known || self.used.len() >= MAX_HOSTS {
            return false;
        }
        let names_of_key = self.used.values().filter(|user| *user == key).count();
        names_of_key < MAX_USED_BY_KEY
    }

    /// Notes that a key has used a name, unless the name is known or there is no room.
    pub fn note_use(&mut self, name: &str, key: &str) {
        if self.would_note(name, key) {
            self.used.insert(name.to_owned(), key.to_owned());
        }
    }

    /// Adds the API's host names from `other`: those that an admin has declared, and those that
    /// clients have merely used. A name that `other` declares is removed from the merely used ones.
    pub fn merge(&mut self, other: &Self) {
        self.declared.extend(other.declared.clone());
        self.used
            .retain(|name, _| !other.declared.contains_key(name));
        for (name, key) in &other.used {
            self.note_use(name, key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_key_cannot_crowd_out_the_names_of_another() {
        let mut hosts = ApiHosts::default();
        for number in 0..MAX_HOSTS {
            hosts.note_use(&format!("{number}.example.org"), "one");
        }
        assert_eq!(hosts.used.len(), MAX_USED_BY_KEY);
        assert!(hosts.would_note("s3.example.org", "other"));
    }
}
