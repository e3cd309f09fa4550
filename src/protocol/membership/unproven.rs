//! How often a node calls addresses where no node has answered yet.
//!
//! A node calls any member that it hears of, and asks others to call it too. So one message could make a whole network
//! call any address.
//!
//! 1. An address where no member has answered is called [`MOST_CALLS`] times at once, and then once in [`PAUSE`],
//!    whichever node wants it called and under however many names. So a node that comes late, or comes back, is met
//!    soon.
//! 2. At most [`MOST_ADDRESSES`] such addresses are called in that time.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::model::time::Instant;

/// The time over which addresses are counted.
const SPAN: Duration = Duration::from_secs(60);
/// Most calls to one address at once. More than one, because some of the first calls to a newcomer may get lost.
const MOST_CALLS: u64 = 3;
/// The time between two further calls to one address.
const PAUSE: Duration = Duration::from_secs(5);
/// Most different addresses. If more nodes than this start a network at once, it takes some minutes until all have met.
const MOST_ADDRESSES: usize = 128;

#[derive(Debug, Default)]
pub(super) struct Unproven {
    /// For each address, when it was called first, and how often since then.
    calls: BTreeMap<String, (Instant, u64)>,
    since: Instant,
    now: Instant,
}

impl Unproven {
    /// Time has passed.
    pub(super) fn pass(&mut self, now: Instant) {
        self.now = now;
        if now.since(self.since) >= SPAN {
            self.calls.clear();
            self.since = now;
        }
    }

    /// Whether one more call may go there. If so, the call is counted.
    pub(super) fn admits(&mut self, address: &str) -> bool {
        if self.calls.len() >= MOST_ADDRESSES && !self.calls.contains_key(address) {
            return false;
        }
        let (first, calls) = self.calls.entry(address.to_owned()).or_insert((self.now, 0));
        let admitted = *calls < MOST_CALLS + self.now.since(*first).as_secs() / PAUSE.as_secs();
        *calls += u64::from(admitted);
        admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_called_a_few_times_a_minute_until_somebody_answers() {
        let mut unproven = Unproven::default();
        let admitted = |unproven: &mut Unproven, address: &str| (0..100).filter(|_| unproven.admits(address)).count();
        assert_eq!((admitted(&mut unproven, "http://a"), admitted(&mut unproven, "http://b")), (3, 3));
        unproven.pass(Instant(4_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 0);
        unproven.pass(Instant(5_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 1);
        unproven.pass(Instant(60_000_000));
        assert_eq!(admitted(&mut unproven, "http://a"), 3);
        let others = (0..10_000).filter(|n| unproven.admits(&format!("http://{n}"))).count();
        assert_eq!(others, MOST_ADDRESSES - 1);
    }
}
