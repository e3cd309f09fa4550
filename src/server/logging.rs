//! Writes the log to standard error, as text or JSON.
//!
//! Log lines are queued and written by a dedicated thread, so that logging does not slow down
//! requests. If the process is killed, the lines still in the queue are lost.

mod fields;
mod queue;

use std::io::BufWriter;

use clap::ValueEnum;
use gossip_cdn_platform::process::Output;
use serde::Deserialize;
use tracing::subscriber::NoSubscriber;
use tracing_appender::non_blocking::WorkerGuard;
use tracing_subscriber::filter::{LevelFilter, ParseError, Targets};
use tracing_subscriber::fmt::format::DefaultFields;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use self::fields::Shortening;
use self::queue::Queue;

/// The library that logs the start and the end of each worker thread at the level `info`.
const WORKERS: &str = "actix_server";

/// The format of the log's lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Deserialize, ValueEnum)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// One line of text per log entry, coloured on a terminal.
    #[default]
    Pretty,
    /// One JSON object per log entry.
    Json,
}

/// A filter of the log that cannot be read.
#[derive(Debug, thiserror::Error)]
#[error("--log: invalid filter: {0}; valid examples are `info` and `info,gossip_cdn=debug`")]
pub struct FilterError(#[from] ParseError);

/// Starts the log of this process. `filter` is a level, optionally followed by levels
/// for targets: `info`, or `info,gossip_cdn=debug`.
///
/// Drop the returned guard before the process ends: that writes the last lines. If the thread
/// already has a subscriber, as in a test that runs several nodes, this only checks the filter, and
/// returns no guard.
pub fn init(format: LogFormat, filter: &str) -> Result<Option<WorkerGuard>, FilterError> {
    let subscriber = tracing_subscriber::registry().with(parse_filter(filter)?);
    if !tracing::dispatcher::get_default(|current| current.is::<NoSubscriber>()) {
        return Ok(None);
    }

    let (writer, guard) = Queue::start(BufWriter::new(Output::Error.open()), format);
    let layer = tracing_subscriber::fmt::layer().with_writer(writer);
    match format {
        LogFormat::Pretty => {
            let text = layer
                .fmt_fields(Shortening(DefaultFields::new()))
                .with_ansi(Output::Error.is_terminal());
            subscriber.with(text).init();
        }
        LogFormat::Json => {
            let json = layer
                .json()
                .flatten_event(true)
                .with_current_span(true)
                .with_span_list(false);
            subscriber.with(json).init();
        }
    }
    Ok(Some(guard))
}

/// Parses the filter of the log, and silences the libraries that log too much.
///
/// With [`Targets`], only a line's place in the code decides whether it is logged, so that is
/// decided once for each place.
fn parse_filter(text: &str) -> Result<Targets, ParseError> {
    // The crate s3s logs every refusal as an error, and signatures at `debug`.
    let filter = text
        .parse::<Targets>()?
        .with_target("s3s", LevelFilter::OFF);

    let names_workers = filter.iter().any(|(target, _)| target == WORKERS);
    if filter.default_level() == Some(LevelFilter::INFO) && !names_workers {
        return Ok(filter.with_target(WORKERS, LevelFilter::WARN));
    }
    Ok(filter)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_filter_that_cannot_be_read_is_refused() {
        assert!(init(LogFormat::Pretty, "gossip=loud").is_err());
    }

    #[test]
    fn a_subscriber_of_the_thread_is_left_alone() {
        let _subscriber = tracing::subscriber::set_default(tracing_subscriber::registry());
        assert!(init(LogFormat::Pretty, "info").unwrap().is_none());
        assert!(init(LogFormat::Pretty, "gossip=loud").is_err());
    }
}
