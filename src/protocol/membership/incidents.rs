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
pub(crate) struct Incidents<T>(BTreeMap<String, (Instant, T)>);

impl<T> Incidents<T> {
    /// Records an incident. Returns whether its address was added.
    pub(crate) fn note(&mut self, address: &str, incident: T, now: Instant) -> bool {
        self.0.retain(|_, (at, _)| now.since(*at) < REMEMBERED);
        let has_room = self.0.len() < MAX_ADDRESSES || self.0.contains_key(address);
        has_room && self.0.insert(address.to_owned(), (now, incident)).is_none()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn clear(&mut self, address: &str) {
        self.0.remove(address);
    }

    pub(crate) fn recent(&self, now: Instant) -> impl Iterator<Item = (&String, &T)> {
        self.0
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
