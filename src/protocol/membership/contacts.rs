//! Tracks the seed addresses through which this node discovers members: bootstrap nodes, and
//! addresses that an operator has added.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::rngs::ChaCha8Rng;

use super::retry::{INITIAL_BACKOFF, Retry};
use crate::model::time::Instant;
use crate::wire::{JOIN_PERIOD, SMALL_CALL};

/// How often a node renews its registration with a bootstrap node. One that does not answer is
/// called no less often, because it may come back without its disk, and must then hear of the
/// network's log before it names a founder.
pub(crate) const RENEWAL: Duration = Duration::from_secs(5);
const _: () = assert!(
    SMALL_CALL.as_secs() + RENEWAL.as_secs() < JOIN_PERIOD.as_secs(),
    "a failed call and its pause must fit"
);
/// Most introduced addresses that have not answered yet; the oldest gives way.
pub(crate) const MAX_CONTACTS: usize = 64;

#[derive(Debug, Clone)]
struct Contact {
    address: String,
    retry: Retry,
    calling: bool,
    /// Whether the last registration succeeded, once one has ended.
    registered: Option<bool>,
}

/// The addresses, and when each is called next.
#[derive(Debug)]
pub(crate) struct Contacts {
    bootstraps: Vec<Contact>,
    introduced: Vec<Contact>,
}

impl Contacts {
    /// The bootstrap nodes, and the introduced addresses that have not answered yet.
    pub(crate) fn new(bootstraps: Vec<String>, introduced: Vec<String>, now: Instant) -> Self {
        let contact = |address: String| Contact {
            address,
            retry: Retry::starting(now),
            calling: false,
            registered: None,
        };
        let contacts = |addresses: Vec<String>| addresses.into_iter().map(contact).collect();
        Self {
            bootstraps: contacts(bootstraps),
            introduced: contacts(introduced),
        }
    }

    pub(crate) fn bootstraps(&self) -> Vec<String> {
        self.bootstraps
            .iter()
            .map(|contact| contact.address.clone())
            .collect()
    }

    /// The bootstrap nodes, and whether the last registration there succeeded; `None` before the
    /// first one ended.
    pub(crate) fn registrations(&self) -> BTreeMap<String, Option<bool>> {
        self.bootstraps
            .iter()
            .map(|contact| (contact.address.clone(), contact.registered))
            .collect()
    }

    pub(crate) fn introduced(&self) -> Vec<String> {
        self.introduced
            .iter()
            .map(|contact| contact.address.clone())
            .collect()
    }

    pub(crate) fn deadline(&self) -> Option<Instant> {
        let idle = self
            .bootstraps
            .iter()
            .chain(&self.introduced)
            .filter(|contact| !contact.calling);
        idle.map(|contact| contact.retry.at).min()
    }

    /// Bootstrap nodes whose turn has come; each must be reported by [`Self::on_join_ended`].
    pub(crate) fn due_bootstraps(&mut self, now: Instant) -> Vec<String> {
        due(&mut self.bootstraps, now)
    }

    /// Introduced addresses whose turn has come; each must be reported by
    /// [`Self::on_introduction_ended`].
    pub(crate) fn due_introduced(&mut self, now: Instant) -> Vec<String> {
        due(&mut self.introduced, now)
    }

    pub(crate) fn on_join_ended(
        &mut self,
        address: &str,
        answered: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) {
        for contact in self
            .bootstraps
            .iter_mut()
            .filter(|contact| contact.address == address)
        {
            (contact.calling, contact.registered) = (false, Some(answered));
            if answered {
                contact.retry = Retry {
                    at: now + RENEWAL,
                    pause: INITIAL_BACKOFF,
                };
            } else {
                contact.retry.back_off(now, rng);
                contact.retry.pause = contact.retry.pause.min(RENEWAL);
            }
        }
    }

    /// Remembers an address that an operator introduced; returns whether it is new.
    pub(crate) fn introduce(
        &mut self,
        address: String,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        if self
            .introduced
            .iter()
            .any(|contact| contact.address == address)
        {
            return false;
        }
        if self.introduced.len() >= MAX_CONTACTS {
            self.introduced.remove(0);
        }
        let mut retry = Retry::starting(now);
        retry.back_off(now, rng);
        self.introduced.push(Contact {
            address,
            retry,
            calling: false,
            registered: None,
        });
        true
    }

    /// The call to an introduced address has ended. `settled`: it belongs to a member from now on,
    /// or refused this node for good. Otherwise it did not answer. Returns whether the addresses
    /// changed.
    pub(crate) fn on_introduction_ended(
        &mut self,
        address: &str,
        settled: bool,
        now: Instant,
        rng: &mut ChaCha8Rng,
    ) -> bool {
        let before = self.introduced.len();
        if settled {
            self.introduced.retain(|contact| contact.address != address);
        }
        for contact in self
            .introduced
            .iter_mut()
            .filter(|contact| contact.address == address)
        {
            contact.calling = false;
            contact.retry.back_off(now, rng);
        }
        self.introduced.len() != before
    }

    pub(crate) fn check(&self) {
        assert!(
            self.introduced.len() <= MAX_CONTACTS,
            "the number of introduced addresses must not exceed MAX_CONTACTS"
        );
    }
}

fn due(contacts: &mut [Contact], now: Instant) -> Vec<String> {
    let mut addresses = Vec::new();
    for contact in contacts
        .iter_mut()
        .filter(|contact| !contact.calling && contact.retry.at <= now)
    {
        contact.calling = true;
        addresses.push(contact.address.clone());
    }
    addresses
}

#[cfg(test)]
mod tests {
    use rand::SeedableRng;

    use super::*;

    const SECOND: u64 = 1_000_000;

    #[test]
    fn an_address_given_by_hand_is_tried_again_soon() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut contacts = Contacts::new(vec![], vec![], Instant(0));
        assert!(contacts.introduce("http://a".into(), Instant(0), &mut rng));
        assert_eq!(contacts.due_introduced(Instant(SECOND)), ["http://a"]);
        contacts.on_introduction_ended("http://a", false, Instant(SECOND), &mut rng);
        assert!(
            contacts
                .deadline()
                .is_some_and(|next| next <= Instant(3 * SECOND))
        );
    }

    #[test]
    fn a_bootstrap_node_is_called_every_five_seconds_whether_or_not_it_answers() {
        let mut rng = ChaCha8Rng::seed_from_u64(1);
        let mut contacts = Contacts::new(vec!["http://b".into()], vec![], Instant(0));
        assert_eq!(contacts.due_bootstraps(Instant(0)), ["http://b"]);
        assert!(
            contacts.due_bootstraps(Instant(SECOND)).is_empty(),
            "one call at a time"
        );
        contacts.on_join_ended("http://b", true, Instant(SECOND), &mut rng);
        assert_eq!(contacts.deadline(), Some(Instant(6 * SECOND)));
        let mut now = Instant(6 * SECOND);
        for _ in 0..20 {
            contacts.due_bootstraps(now);
            contacts.on_join_ended("http://b", false, now, &mut rng);
            now = contacts.deadline().expect("tried for ever");
        }
        let last = now;
        contacts.due_bootstraps(now);
        contacts.on_join_ended("http://b", false, now, &mut rng);
        let pause = contacts.deadline().expect("tried for ever").since(last);
        assert!(pause <= RENEWAL && pause >= RENEWAL * 4 / 5, "{pause:?}");
    }
}
