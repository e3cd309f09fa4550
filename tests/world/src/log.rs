//! Sends the log of each process to its standard error.

use std::fmt;

use gossip_cdn_platform::process::Output;
use tokio::time::Instant;
use tracing::subscriber::DefaultGuard;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::FormatTime;
use tracing_subscriber::layer::SubscriberExt as _;

/// Shows the seconds since the world began.
struct VirtualTime(Instant);

impl FormatTime for VirtualTime {
    fn format_time(&self, writer: &mut Writer<'_>) -> fmt::Result {
        write!(writer, "{:9.3}", self.0.elapsed().as_secs_f64())
    }
}

/// Starts the log of the calling thread. It has warnings and errors, unless the variable
/// `WORLD_LOG` has another filter.
pub(crate) fn start(began: Instant) -> DefaultGuard {
    let filter = std::env::var("WORLD_LOG").unwrap_or_else(|_| "warn".to_owned());
    let targets: Targets = filter
        .parse()
        .expect("WORLD_LOG is a filter such as `info`");
    let lines = tracing_subscriber::fmt::layer()
        .with_ansi(false)
        .with_timer(VirtualTime(began))
        .with_writer(|| Output::Error.open());
    // Like a node, this silences s3s, which logs every refusal as an error.
    let subscriber = tracing_subscriber::registry()
        .with(targets.with_target("s3s", LevelFilter::OFF))
        .with(lines);
    tracing::subscriber::set_default(subscriber)
}
