//! Finds the query parameter that has made a URL new to the cache, although it does not change the
//! response.
//!
//! That is one that is known to track visitors. Or a recent miss at this node had the same URL but
//! for that parameter, and a body of the same length. Only hashes of URLs are kept.

use std::hash::{BuildHasher as _, RandomState};

use gossip_cdn_schema::site::paths::matches_wildcards;
use parking_lot::Mutex;
use quick_cache::unsync::Cache;

use crate::redaction::name_of;

/// The parameters that advertising and newsletters add to links.
const TRACKERS: [&str; 9] = [
    "utm_*", "fbclid", "gclid", "gbraid", "wbraid", "msclkid", "ttclid", "srsltid", "mc_*",
];
/// How many hashes are kept.
const REMEMBERED: usize = 8192;
/// Only so many parameters of a URL are examined.
const MAX_PARAMETERS: usize = 8;

pub(crate) struct Variants {
    /// For a URL with at most one parameter left out, the last whole URL that it came from.
    seen: Mutex<Cache<u64, u64>>,
    hasher: RandomState,
}

impl Default for Variants {
    fn default() -> Self {
        Self {
            seen: Mutex::new(Cache::new(REMEMBERED)),
            hasher: RandomState::new(),
        }
    }
}

impl Variants {
    /// Notes a miss whose body had so many bytes. Returns the parameter to blame, as `ignore_query`
    /// would name it.
    pub(crate) fn blame<'a>(
        &self,
        site: &str,
        path: &str,
        query: &'a str,
        bytes: u64,
    ) -> Option<&'a str> {
        let pairs = Vec::from_iter(
            query
                .splitn(MAX_PARAMETERS + 1, '&')
                .filter(|pair| !pair.is_empty()),
        );
        let tracker = |pair: &&str| {
            TRACKERS
                .into_iter()
                .find(|pattern| name_of(pair).is_some_and(|name| matches_wildcards(pattern, name)))
        };
        let mut blamed = pairs.iter().find_map(tracker);
        if blamed.is_some() || bytes == 0 {
            return blamed;
        }
        let hash = |pairs: &[&str]| self.hasher.hash_one((site, path, bytes, pairs));
        let whole = hash(&pairs);
        for (at, pair) in pairs.iter().enumerate().take(MAX_PARAMETERS) {
            if self
                .replace(hash(&[&pairs[..at], &pairs[at + 1..]].concat()), whole)
                .is_some_and(|other| other != whole)
            {
                blamed = blamed.or(name_of(pair));
            }
        }
        self.replace(whole, whole);
        blamed
    }

    fn replace(&self, part: u64, whole: u64) -> Option<u64> {
        let mut seen = self.seen.lock();
        let before = seen.get(&part).copied();
        seen.insert(part, whole);
        before
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_parameter_is_blamed_only_if_it_does_not_seem_to_change_the_page() {
        let variants = Variants::default();
        for (query, bytes, expected) in [
            ("page=1", 100, None),
            ("page=2", 200, None),
            ("page=2", 200, None),
            ("page=2&visit=a", 200, Some("visit")),
            ("visit=a&page=3", 300, None),
            ("visit=b&page=3", 300, Some("visit")),
            ("utm_source=a&utm_medium=b", 400, Some("utm_*")),
        ] {
            assert_eq!(
                variants.blame("www", "/", query, bytes),
                expected,
                "{query}"
            );
        }
    }
}
