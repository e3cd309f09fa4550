//! The statistics and the access logs of sites and buckets (proposal 0069).
//!
//! ```text
//! finished request --> its worker's summaries --> this node's database --> sum over all nodes
//!                  +-> batches --> files in a bucket
//!                  +-> the lines that a tail waits for
//! ```
//!
//! A visitor never waits for any of this, and the memory of each stage is bounded.
//!
//! | module | contents |
//! |---|---|
//! | `recorder`, `redaction` | counting a request; what is kept of it |
//! | `variants` | URLs that differ in one parameter |
//! | `summary`, `top` | counts that can be merged; the most frequent values |
//! | `periods` | minutes, hours and days |
//! | `statistics`, `database` | the summaries that are not saved yet; the file |
//! | `report`, `tail`, `fan_out` | the answers for the whole network |
//! | `logs` | the access logs |

mod database;
mod fan_out;
mod logs;
mod periods;
mod recorder;
mod redaction;
mod report;
mod statistics;
mod summary;
mod tail;
mod top;
mod variants;

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_service::Service;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use self::logs::Logs;
pub use self::report::{NodeReport, ReportQuestion};
use self::statistics::Statistics;
use self::tail::Tails;
pub use self::tail::{NodeTail, TailQuestion};
use self::variants::Variants;

/// The traffic of a node, which all its threads share.
pub struct Traffic {
    /// `None` if the operator has turned statistics off.
    statistics: Option<Statistics>,
    variants: Variants,
    tails: Tails,
    logs: Logs,
    dropped_lines: Counter,
}

impl Traffic {
    /// Opens the statistics and the access logs of the node whose data folder is `folder`. Blocks.
    pub fn open(folder: &Path, has_statistics: bool) -> Arc<Self> {
        Arc::new(Self {
            statistics: has_statistics.then(|| Statistics::new(folder.join("traffic.redb"))),
            variants: Variants::default(),
            tails: Tails::default(),
            logs: Logs::open(folder),
            dropped_lines: Counter::default(),
        })
    }

    /// Counts a response of an origin of `site`, whose headers arrived after `latency`.
    pub fn count_origin(&self, site: &str, now: WallTime, latency: Duration) {
        if let Some(statistics) = &self.statistics {
            statistics.update(&Subject::Site(site.to_owned()), now, |summary| {
                summary.count_origin(latency)
            });
        }
    }

    /// Adds the counter of lost log lines to a registry.
    pub fn register(&self, registry: &mut Registry) {
        registry.register(
            "access_log_dropped_lines",
            "Lines of access logs that could not be stored in time, or exceeded a size limit",
            self.dropped_lines.clone(),
        );
    }

    /// Saves the statistics at intervals. Never returns, unless statistics are turned off.
    pub async fn keep_statistics(&self, service: &Service) {
        if let Some(statistics) = &self.statistics {
            statistics.run(service).await;
        }
    }

    /// Saves the statistics for the last time, and the log lines that are still waiting.
    pub async fn close(&self) {
        if let Err(error) = self.save_logs().await {
            tracing::warn!("cannot save the last lines of the access logs: {error}");
        }
        if let Some(statistics) = &self.statistics {
            statistics.close().await;
        }
    }

    /// Counts lines of the access log of `subject` that are lost, in the metrics and in the
    /// statistics.
    fn count_dropped(&self, subject: &Subject, now: WallTime, lines: u64) {
        self.dropped_lines.inc_by(lines);
        if let Some(statistics) = &self.statistics {
            statistics.update(subject, now, |summary| summary.dropped_log_lines += lines);
        }
    }
}
