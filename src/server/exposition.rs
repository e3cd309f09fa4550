//! Formats metrics as OpenMetrics or Prometheus text, depending on the client's `Accept` header.
//!
//! Clients that do not ask for OpenMetrics get the older Prometheus text format (0.0.4). In that
//! format, the `HELP` and `TYPE` lines of a counter include the suffix `_total`.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Write as _};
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
            Self::Gauges(all) => all
                .iter()
                .try_for_each(|(labels, value)| encoder.encode_family(labels)?.encode_gauge(value)),
            Self::Counters(all) => all.iter().try_for_each(|(labels, value)| {
                encoder
                    .encode_family(labels)?
                    .encode_counter::<NoLabelSet, _, u64>(value, None)
            }),
            Self::Histograms(all) => all.iter().try_for_each(|(labels, (sum, intervals))| {
                let count = intervals.iter().map(|(_, count)| count).sum();
                encoder
                    .encode_family(labels)?
                    .encode_histogram::<NoLabelSet>(*sum, count, intervals, None)
            }),
        }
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

/// Answers with metrics.
pub fn respond(request: &HttpRequest, metrics: &Registry) -> Result<HttpResponse, Problem> {
    let mut text = String::new();
    encode(&mut text, metrics).map_err(Problem::internal)?;
    let accepted = request
        .headers()
        .get(header::ACCEPT)
        .and_then(|accept| accept.to_str().ok());
    let (media_type, text) = if accepted.is_some_and(|accept| accept.contains(OPEN_METRICS)) {
        (
            "application/openmetrics-text; version=1.0.0; charset=utf-8",
            text,
        )
    } else {
        ("text/plain; version=0.0.4; charset=utf-8", older(&text))
    };
    Ok(HttpResponse::Ok()
        .content_type(media_type)
        .insert_header((header::CACHE_CONTROL, "no-store"))
        .insert_header((header::VARY, "Accept"))
        .body(text))
}

fn older(text: &str) -> String {
    let counters: BTreeSet<&str> = text
        .lines()
        .filter_map(|line| line.strip_prefix("# TYPE ")?.strip_suffix(" counter"))
        .collect();
    let mut older = String::with_capacity(text.len() + 512);
    for line in text
        .lines()
        .filter(|line| !line.starts_with("# UNIT ") && *line != "# EOF")
    {
        let counter = ["# HELP ", "# TYPE "].into_iter().find_map(|kind| {
            let (name, rest) = line.strip_prefix(kind)?.split_once(' ')?;
            counters.contains(name).then_some((kind, name, rest))
        });
        // Writing to a String does not fail.
        let written = match counter {
            Some((kind, name, rest)) => writeln!(older, "{kind}{name}_total {rest}"),
            None => writeln!(older, "{line}"),
        };
        debug_assert!(written.is_ok());
    }
    older
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_counter_is_called_like_its_samples_in_the_older_format() {
        let open = "# HELP a_bytes Some.\n# TYPE a_bytes counter\n# UNIT a_bytes \
                    bytes\na_bytes_total 1\n# HELP b Others.\n# TYPE b gauge\nb 2\n# EOF\n";
        assert_eq!(
            older(open),
            "# HELP a_bytes_total Some.\n# TYPE a_bytes_total counter\na_bytes_total 1\n# HELP b \
             Others.\n# TYPE b gauge\nb 2\n"
        );
    }
}
