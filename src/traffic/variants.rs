//! Finds the query parameter that has made a URL new to the cache, although it does not change the
//! response.
//!
//! A parameter is blamed if it is known to track visitors. It is also blamed if a recent miss at
//! this node had a body of the same length, and a URL that differs only in that parameter. Only
//! hashes of URLs are kept.

use std::hash::{BuildHasher as _, RandomState};

use gossip_cdn_platform::memory_cache::{self, Cache};
use gossip_cdn_schema::site::paths::matches_wildcards;

use crate::redaction::parameter_name;

/// The parameters that advertising and newsletters add to links.
const TRACKERS: [&str; 9] = [
    "utm_*", "fbclid", "gclid", "gbraid", "wbraid", "msclkid", "ttclid", "srsltid", "mc_*",
];
/// How many hashes are kept.
const REMEMBERED: usize = 8192;
/// The maximum number of parameters of a URL that are examined.
const MAX_PARAMETERS: usize = 8;

pub(crate) struct Variants {
    /// Maps the hash of a URL with at most one parameter left out to the hash of the latest whole
    /// URL that it came from.
    seen: Cache<u64, u64>,
    hasher: RandomState,
}

impl Default for Variants {
    fn default() -> Self {
        Self {
            seen: memory_cache::new(REMEMBERED),
            hasher: RandomState::new(),
        }
    }
}

impl Variants {
    /// Records a miss whose response had a body of `bytes`. Returns the query parameter that has
    /// probably caused the miss without changing the response, as `ignore_query` would name it.
    pub(crate) fn blame<'a>(
        &self,
        site: &str,
        path: &str,
        query: &'a str,
        bytes: u64,
    ) -> Option<&'a str> {
        let pairs: Vec<&str> = query
            .splitn(MAX_PARAMETERS + 1, '&')
            .filter(|pair| !pair.is_empty())
            .collect();
        if let Some(tracker) = pairs.iter().find_map(|pair| tracker_pattern(pair)) {
            return Some(tracker);
        }
        // Two empty bodies do not show that two URLs have the same content.
        if bytes == 0 {
            return None;
        }

        // Leave out each parameter in turn. If another URL has led to the same remainder, and to a
        // body of the same length, then the two URLs differ only in that parameter.
        let hash = |pairs: &[&str]| self.hasher.hash_one((site, path, bytes, pairs));
        let url = hash(&pairs);
        let mut blamed = None;
        for (index, pair) in pairs.iter().enumerate().take(MAX_PARAMETERS) {
            let mut other_pairs = pairs.clone();
            other_pairs.remove(index);
            let earlier_url = self.remember(hash(&other_pairs), url);
            if blamed.is_none() && earlier_url.is_some_and(|earlier_url| earlier_url != url) {
                blamed = parameter_name(pair);
            }
        }
        // A later URL may be this one with a further parameter.
        self.remember(url, url);
        blamed
    }

    /// Records that `remainder`, the hash of a URL with one query parameter left out, came from the
    /// URL with the hash `url`. Returns the hash of the URL that it came from before.
    fn remember(&self, remainder: u64, url: u64) -> Option<u64> {
        let earlier_url = self.seen.get(&remainder);
        self.seen.insert(remainder, url);
        earlier_url
    }
}

/// Returns the pattern in [`TRACKERS`] that matches the name of the query parameter `pair`.
fn tracker_pattern(pair: &str) -> Option<&'static str> {
    let name = parameter_name(pair)?;
    TRACKERS
        .into_iter()
        .find(|pattern| matches_wildcards(pattern, name))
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
