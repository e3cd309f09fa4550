//! Remembers recent incidents by the address of the other node, so that the status can name that
//! address.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::time::Instant;

/// How long an incident is remembered. A lasting cause repeats it sooner: see
/// [`super::retry::MAX_BACKOFF`].
const REMEMBERED: Duration = Duration::from_secs(120);
/// Most addresses that are remembered. Further ones are ignored, because strangers can invent
/// addresses.
const MAX_ADDRESSES: usize = 16;

/// The latest incident for each address.
#[derive(Debug, Default)]
pub(crate) struct Incidents<T> {
    /// Each incident with its time.
    latest: BTreeMap<String, (Instant, T)>,
}

impl<T> Incidents<T> {
    /// Records an incident, unless too many other addresses have one. Returns whether the address
    /// was added to the list.
    pub(crate) fn note(&mut self, address: &str, incident: T, now: Instant) -> bool {
        self.latest.retain(|_, (at, _)| now.since(*at) < REMEMBERED);
        let is_new = !self.latest.contains_key(address);
        if is_new && self.latest.len() >= MAX_ADDRESSES {
            return false;
        }
        self.latest.insert(address.to_owned(), (now, incident));
        is_new
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.latest.is_empty()
    }

    /// Forgets the incident of an address.
    pub(crate) fn clear(&mut self, address: &str) {
        self.latest.remove(address);
    }

    /// Returns the incidents that have not expired, each with its address.
    pub(crate) fn recent(&self, now: Instant) -> impl Iterator<Item = (&String, &T)> {
        self.latest
            .iter()
            .filter(move |(_, (at, _))| now.since(*at) < REMEMBERED)
            .map(|(address, (_, incident))| (address, incident))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn incidents_are_bounded_and_expire_unless_they_are_repeated() {
        let mut incidents = Incidents::default();
        let start = Instant(0);
        assert_eq!(
            (0..99)
                .filter(|number| incidents.note(&number.to_string(), (), start))
                .count(),
            MAX_ADDRESSES
        );
        assert!(!incidents.note("0", (), start + REMEMBERED / 2));
        assert_eq!(
            Vec::from_iter(
                incidents
                    .recent(start + REMEMBERED)
                    .map(|(address, ())| address.as_str())
            ),
            ["0"]
        );
        assert!(incidents.note("99", (), start + REMEMBERED));
    }
}
