//! Formats metrics as OpenMetrics or Prometheus text, depending on the client's `Accept` header.
//!
//! Clients that do not ask for OpenMetrics get the older Prometheus text format (0.0.4). In that
//! format, the `HELP` and `TYPE` lines of a counter include the suffix `_total`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::atomic::AtomicU64;

use actix_web::http::header;
use actix_web::{HttpRequest, HttpResponse};
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{EncodeMetric, MetricEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::problem::Problem;

const OPEN_METRICS: &str = "application/openmetrics-text";

/// The names and values of a series' labels.
pub type Labels = Vec<(&'static str, String)>;

/// The values of one metric at the time of a scrape, by their labels.
#[derive(Debug)]
pub enum Samples {
    /// The values of a gauge.
    Gauges(BTreeMap<Labels, u64>),
    /// The values of a counter.
    Counters(BTreeMap<Labels, u64>),
    /// The sum of the observations, and the upper bound and the count of each interval. The counts
    /// are not cumulative.
    Histograms(BTreeMap<Labels, (f64, Vec<(f64, u64)>)>),
}

impl EncodeMetric for Samples {
    fn encode(&self, mut encoder: MetricEncoder<'_>) -> fmt::Result {
        match self {
            Self::Gauges(gauges) => {
                for (labels, value) in gauges {
                    encoder.encode_family(labels)?.encode_gauge(value)?;
                }
            }
            Self::Counters(counters) => {
                for (labels, value) in counters {
                    let mut series = encoder.encode_family(labels)?;
                    series.encode_counter::<NoLabelSet, _, u64>(value, None)?;
                }
            }
            Self::Histograms(histograms) => {
                for (labels, (sum, intervals)) in histograms {
                    let count = intervals.iter().map(|(_, count)| count).sum();
                    let mut series = encoder.encode_family(labels)?;
                    series.encode_histogram::<NoLabelSet>(*sum, count, intervals, None)?;
                }
            }
        }
        Ok(())
    }

    fn metric_type(&self) -> MetricType {
        match self {
            Self::Gauges(_) => MetricType::Gauge,
            Self::Counters(_) => MetricType::Counter,
            Self::Histograms(_) => MetricType::Histogram,
        }
    }
}

/// Adds gauges without labels. Each has a name, a description and a value.
pub fn register_gauges(registry: &mut Registry, gauges: &[(&str, &str, u64)]) {
    for &(name, help, value) in gauges {
        let gauge = Gauge::<u64, AtomicU64>::default();
        gauge.set(value);
        registry.register(name, help, gauge);
    }
}

/// Answers a scrape with `metrics`: as OpenMetrics if the client accepts that, and otherwise in the
/// Prometheus text format.
pub fn respond(request: &HttpRequest, metrics: &Registry) -> Result<HttpResponse, Problem> {
    let mut text = String::new();
    encode(&mut text, metrics).map_err(Problem::internal)?;

    let accept = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    let (media_type, body) = if accept.unwrap_or_default().contains(OPEN_METRICS) {
        (
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            text,
        )
    } else {
        (
            "text/plain; version=0.0.4; charset=utf-8",
            to_prometheus_text(&text),
        )
    };
    Ok(HttpResponse::Ok()
        .content_type(media_type)
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::VARY, "Accept"))
        .body(body))
}

/// Converts OpenMetrics text to the Prometheus text format. That format has no `UNIT` and `EOF`
/// lines, and its `HELP` and `TYPE` lines name a counter with the suffix `_total`.
fn to_prometheus_text(open_metrics: &str) -> String {
    let counters: BTreeSet<&str> = open_metrics
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();

    let mut text = String::with_capacity(open_metrics.len() + 512);
    for line in open_metrics.lines() {
        if line.starts_with("# UNIT ") || line == "# EOF" {
            continue;
        }
        if let Some(comment) = line.strip_prefix("# ")
            && let Some((keyword @ ("HELP" | "TYPE"), arguments)) = comment.split_once(' ')
            && let Some((name, rest)) = arguments.split_once(' ')
            && counters.contains(name)
        {
            text.extend(["# ", keyword, " ", name, "_total ", rest, "\n"]);
        } else {
            text.extend([line, "\n"]);
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_called_like_its_samples_in_the_older_format() {
        let open = "# HELP a_bytes Some.\n# TYPE a_bytes counter\n# UNIT a_bytes \
                    bytes\na_bytes_total 1\n# HELP b Others.\n# TYPE b gauge\nb 2\n# EOF\n";
        assert_eq!(
            to_prometheus_text(open),
            "# HELP a_bytes_total Some.\n# TYPE a_bytes_total counter\na_bytes_total 1\n# HELP b \
             Others.\n# TYPE b gauge\nb 2\n"
        );
    }
}
