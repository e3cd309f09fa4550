//! Timeouts for slow clients: an idle timeout combined with a minimum data rate.
//!
//! 1. A client starts with a time budget of [`ClientTimeout::idle`], which is also the maximum.
//!    Time spent waiting for the client is deducted from the budget. Every [`ClientTimeout::rate`]
//!    bytes that arrive add one second. The client times out when the budget is used up.
//! 2. Only waiting for the client counts. A slow disk at this node does not use up the budget.
//!
//! For example, with the defaults of 30 seconds and 240 bytes per second, a silent client times out
//! after 30 seconds. A client that sends 120 bytes per second times out after 60 seconds. A client
//! that sustains 240 bytes per second never times out.
//!
//! Kestrel's `MinRequestBodyDataRate` and the `MinRate` of Apache's mod_reqtimeout do the same.
//! actix-web has no timeout for bodies: without this limit, a client that sends a byte now and then
//! (Slowloris) holds a connection and an upload slot for as long as it likes.

use std::fmt;
use std::future::Future;
use std::time::Duration;

use tokio::time::{Instant, timeout};

/// By default, how long a client may take no byte of an answer, or send no byte of a body.
pub const CLIENT_IDLE: Duration = Duration::from_secs(30);
/// By default, how many bytes a second a body must bring on average. The value is Kestrel's; a
/// mobile phone of the second generation sends some thousands.
pub const CLIENT_RATE: u64 = 240;

/// How long to wait for a client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClientTimeout {
    /// The longest wait for a byte.
    pub idle: Duration,
    /// The minimum average rate in bytes a second; with 0, one byte in `idle` is enough.
    pub rate: u64,
}

impl Default for ClientTimeout {
    fn default() -> Self {
        Self {
            idle: CLIENT_IDLE,
            rate: CLIENT_RATE,
        }
    }
}

impl fmt::Display for ClientTimeout {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { idle, rate } = self;
        write!(f, "no data for {} seconds", idle.as_secs_f64())?;
        if *rate > 0 {
            write!(f, ", or an average rate below {rate} bytes per second")?;
        }
        Ok(())
    }
}

impl ClientTimeout {
    /// Returns the full time budget with which a client starts.
    pub(crate) fn begin(self) -> Budget {
        Budget {
            limits: self,
            left: self.idle,
        }
    }
}

/// How much longer one client may keep the node waiting.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Budget {
    limits: ClientTimeout,
    /// At most `limits.idle`.
    left: Duration,
}

impl Budget {
    /// Waits for `input` from the client, and deducts the time from the budget. The bytes that
    /// `count_bytes` finds in the result earn time back. Returns `None` if the budget runs out
    /// first.
    pub(crate) async fn wait<F: Future>(
        &mut self,
        input: F,
        count_bytes: impl FnOnce(&F::Output) -> usize,
    ) -> Option<F::Output> {
        let start = Instant::now();
        let received = timeout(self.left, input).await.ok()?;
        self.left = self.left.saturating_sub(start.elapsed());
        self.gain(count_bytes(&received));
        Some(received)
    }

    /// Adds the time that `bytes` would take at the minimum rate to the budget, up to its maximum.
    fn gain(&mut self, bytes: usize) {
        const NANOS_PER_SECOND: u64 = 1_000_000_000;
        let ClientTimeout { idle, rate } = self.limits;
        let gained = match (bytes, rate) {
            (0, _) => Duration::ZERO,
            // Without a minimum rate, any byte is enough.
            (_, 0) => idle,
            _ => Duration::from_nanos((bytes as u64).saturating_mul(NANOS_PER_SECOND) / rate),
        };
        self.left = self.left.saturating_add(gained).min(idle);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// After how long a client is given up that sends so many bytes every `pause`; `None` if it is
    /// not within an hour.
    async fn given_up(
        client_timeout: ClientTimeout,
        bytes: usize,
        pause: Duration,
    ) -> Option<Duration> {
        let mut left = client_timeout.begin();
        let begin = Instant::now();
        while begin.elapsed() < Duration::from_secs(3600) {
            if left
                .wait(tokio::time::sleep(pause), |()| bytes)
                .await
                .is_none()
            {
                return Some(begin.elapsed());
            }
        }
        None
    }

    const TIMEOUT: ClientTimeout = ClientTimeout {
        idle: Duration::from_secs(30),
        rate: 240,
    };
    const SECOND: Duration = Duration::from_secs(1);

    #[tokio::test(start_paused = true)]
    async fn who_gives_nothing_is_given_up_after_the_longest_wait_and_who_dribbles_soon_after() {
        assert_eq!(
            given_up(TIMEOUT, 0, Duration::from_secs(100))
                .await
                .unwrap()
                .as_secs(),
            30
        );
        for (bytes, within) in [(1, 31), (24, 34), (120, 61)] {
            let after = given_up(TIMEOUT, bytes, SECOND).await.unwrap().as_secs();
            assert!(
                (30..=within).contains(&after),
                "{bytes} bytes a second: {after} s"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn who_is_slow_but_honest_is_never_given_up() {
        for (bytes, pause) in [
            (240, SECOND),
            (5000, SECOND),
            (1400, 5 * SECOND),
            (7200, 29 * SECOND),
            (1, SECOND / 250),
        ] {
            assert_eq!(
                given_up(TIMEOUT, bytes, pause).await,
                None,
                "{bytes} bytes every {pause:?}"
            );
        }
    }

    #[tokio::test(start_paused = true)]
    async fn what_was_given_fast_buys_no_longer_wait_than_the_longest() {
        let mut left = TIMEOUT.begin();
        assert!(
            left.wait(std::future::ready(()), |()| 1 << 30)
                .await
                .is_some()
        );
        assert_eq!(left.left, TIMEOUT.idle);
    }

    #[tokio::test(start_paused = true)]
    async fn without_a_rate_one_byte_in_the_longest_wait_is_enough() {
        let client_timeout = ClientTimeout { rate: 0, ..TIMEOUT };
        assert_eq!(given_up(client_timeout, 1, 29 * SECOND).await, None);
        assert_eq!(
            given_up(client_timeout, 0, 29 * SECOND).await,
            Some(30 * SECOND)
        );
    }

    #[tokio::test(start_paused = true)]
    async fn what_this_node_takes_does_not_count() {
        let mut left = TIMEOUT.begin();
        for _ in 0..10 {
            assert!(
                left.wait(tokio::time::sleep(SECOND), |()| 240)
                    .await
                    .is_some()
            );
            // The disk is slow.
            tokio::time::sleep(10 * TIMEOUT.idle).await;
        }
    }

    proptest! {
        /// The rule as arithmetic, for clients that are faster than the rate and pause for at most
        /// half of the longest wait.
        #[test]
        fn nobody_faster_than_the_rate_is_given_up(
            chunks in prop::collection::vec((1_u64..15_000, 0_usize..4000), 1..200)
        ) {
            let mut left = TIMEOUT.begin();
            for (millis, more) in chunks {
                left.left = left.left.checked_sub(Duration::from_millis(millis)).unwrap();
                left.gain(usize::try_from(millis * TIMEOUT.rate / 1000).unwrap() + 1 + more);
            }
        }
    }
}
