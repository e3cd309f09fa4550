//! The queue between the threads that log and the thread that writes.
//!
//! 1. Nobody waits for the reader of the log. If the queue is full, a line is dropped, and a
//!    warning later says how many were.
//! 2. Ordinary lines may fill only half of the queue. So a flood of requests cannot displace a
//!    warning, or a line of the audit log.

use std::io::{self, Write};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use tracing::{Level, Metadata};
use tracing_appender::non_blocking::{NonBlocking, NonBlockingBuilder, WorkerGuard};
use tracing_subscriber::fmt::MakeWriter;

use super::{LogFormat, fields};
use crate::request::AUDIT;

/// The most lines that wait to be written.
const MAX_WAITING: usize = 16_384;

/// The end of the queue at which lines are added.
pub(super) struct Queue {
    lines: NonBlocking,
    counts: Arc<Counts>,
    format: LogFormat,
}

#[derive(Default)]
struct Counts {
    /// The lines in the queue: at most [`MAX_WAITING`].
    waiting: AtomicUsize,
    /// The lines that were dropped since the last warning.
    dropped: AtomicUsize,
}

/// Adds one line to the queue, if fewer than `limit` are waiting.
pub(super) struct LineWriter<'a> {
    queue: &'a Queue,
    limit: usize,
}

/// The end of the queue at which lines are written.
struct Output<W> {
    target: W,
    counts: Arc<Counts>,
}

impl Queue {
    /// Starts the thread that writes to `target`. Dropping the guard writes the last lines.
    pub(super) fn start(
        target: impl Write + Send + 'static,
        format: LogFormat,
    ) -> (Self, WorkerGuard) {
        let counts = Arc::<Counts>::default();
        let output = Output {
            target,
            counts: Arc::clone(&counts),
        };
        let (lines, guard) = NonBlockingBuilder::default()
            .lossy(true)
            .buffered_lines_limit(MAX_WAITING)
            .finish(output);
        let queue = Self {
            lines,
            counts,
            format,
        };
        (queue, guard)
    }
}

impl Counts {
    /// Counts one more waiting line. Returns false, and counts nothing, if `limit` lines are
    /// already waiting.
    fn try_add_waiting(&self, limit: usize) -> bool {
        let increment = |waiting| (waiting < limit).then_some(waiting + 1);
        self.waiting
            .try_update(Ordering::Relaxed, Ordering::Relaxed, increment)
            .is_ok()
    }
}

impl<'a> MakeWriter<'a> for Queue {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter {
            queue: self,
            limit: MAX_WAITING,
        }
    }

    /// Returns a writer that may fill the whole queue for a warning, an error or a line of the
    /// audit log, and half of it for any other line.
    fn make_writer_for(&'a self, line: &Metadata<'_>) -> LineWriter<'a> {
        let is_important =
            line.target() == AUDIT || matches!(*line.level(), Level::WARN | Level::ERROR);
        let limit = if is_important {
            MAX_WAITING
        } else {
            MAX_WAITING / 2
        };
        LineWriter { queue: self, limit }
    }
}

impl Write for LineWriter<'_> {
    /// Queues one line, or counts it as dropped if the queue is too full. It never blocks.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let Queue {
            lines,
            counts,
            format,
        } = self.queue;
        if !counts.try_add_waiting(self.limit) {
            counts.dropped.fetch_add(1, Ordering::Relaxed);
            return Ok(line.len());
        }
        match format {
            LogFormat::Json => lines.clone().write_all(&fields::shorten_json(line))?,
            LogFormat::Pretty => lines.clone().write_all(line)?,
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<W: Write> Write for Output<W> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        self.counts.waiting.fetch_sub(1, Ordering::Relaxed);
        self.target.write_all(line)?;
        Ok(line.len())
    }

    /// Flushes the target, and warns if lines were dropped. The writing thread calls this whenever
    /// the queue has become empty.
    fn flush(&mut self) -> io::Result<()> {
        self.target.flush()?;
        let dropped = self.counts.dropped.swap(0, Ordering::Relaxed);
        if dropped > 0 {
            tracing::warn!(
                target: AUDIT,
                dropped,
                "lines of the log were dropped, because its reader is too slow; log less with \
                 --log warn,audit=info"
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};

    use super::*;

    #[test]
    fn a_stalled_reader_blocks_nobody_and_loses_ordinary_lines_first() {
        let (reader, pipe) = io::pipe().unwrap();
        let (queue, _guard) = Queue::start(pipe, LogFormat::Pretty);
        let counts = Arc::clone(&queue.counts);
        tracing::subscriber::with_default(
            tracing_subscriber::fmt().with_writer(queue).finish(),
            || {
                for _ in 0..2 * MAX_WAITING {
                    tracing::info!("an ordinary line");
                }
                tracing::info!(target: AUDIT, "an audited action");
            },
        );
        let dropped = counts.dropped.load(Ordering::Relaxed);
        let last = BufReader::new(reader)
            .lines()
            .nth(2 * MAX_WAITING - dropped)
            .unwrap()
            .unwrap();
        assert!(
            dropped > 0 && last.ends_with("an audited action"),
            "{dropped} dropped before {last}"
        );
    }
}
