//! Reads the current time and random bytes from the [`host`].

use std::time::SystemTime;

use gossip_cdn_model::{Instant, Now, WallTime};

use crate::host;

/// The monotonic clock and the wall clock of this process. Copies have the same starting point.
#[derive(Debug, Clone, Copy)]
pub struct Clock {
    start: tokio::time::Instant,
}

impl Clock {
    /// Creates a clock whose monotonic time starts at zero now.
    #[expect(
        clippy::new_without_default,
        reason = "a clock that starts by default would hide that time is read here"
    )]
    pub fn new() -> Self {
        Self {
            start: tokio::time::Instant::now(),
        }
    }

    /// Returns the current monotonic time and wall-clock time.
    pub fn now(&self) -> Now {
        // A clock before 1970 counts as 1970. Stamps stay in order whatever the clock says.
        let wall = host::current()
            .wall_time()
            .duration_since(SystemTime::UNIX_EPOCH)
            .unwrap_or_default();
        Now {
            instant: self.instant(),
            wall: WallTime(u64::try_from(wall.as_millis()).unwrap_or(u64::MAX)),
        }
    }

    fn instant(&self) -> Instant {
        Instant(u64::try_from(self.start.elapsed().as_micros()).unwrap_or(u64::MAX))
    }

    /// Returns the time left until `instant`, or zero if it has passed.
    pub fn until(&self, instant: Instant) -> std::time::Duration {
        instant.since(self.instant())
    }
}

/// Returns 32 random bytes, for a key or a seed.
pub fn entropy() -> std::io::Result<[u8; 32]> {
    random_bytes()
}

/// Returns `N` random bytes.
pub fn random_bytes<const N: usize>() -> std::io::Result<[u8; N]> {
    let mut bytes = [0; N];
    host::current().fill_random(&mut bytes)?;
    Ok(bytes)
}
