//! The clocks of a test: virtual in a world, and real outside.

use std::time::SystemTime;

use gossip_cdn_platform::host;
pub use tokio::time::Instant;

/// Returns the time of the test's wall clock. A world begins on 1 January 2100.
pub fn wall_time() -> SystemTime {
    host::current().wall_time()
}
