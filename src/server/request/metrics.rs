//! Counts requests, their duration and their bytes for `/metrics`.
//!
//! 1. Each worker thread counts in tables of its own, and a scrape adds them up. So workers never
//!    wait for each other, and only the first request of a kind allocates memory.
//! 2. A client cannot choose a label. The API and the operation are constants in the code, and a
//!    bucket is named only after a request to it has succeeded. At most [`MAX_BUCKETS`] buckets are
//!    named; later ones share `_other`.
//! 3. The bytes of a response are counted as they are sent, so an aborted download does not count
//!    in full.

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use actix_web::HttpRequest;
use actix_web::http::StatusCode;
use parking_lot::Mutex;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::registry::Registry;

use super::note;
use crate::exposition::{Labels, Samples};
use crate::serve::Connection;

/// The most buckets that have series of their own. A guess: a few thousand series are little for
/// Prometheus.
pub const MAX_BUCKETS: usize = 1000;
/// The label of all further buckets. It is not a valid bucket name.
const OVERFLOW: &str = "_other";
/// The upper bounds of the histogram of durations, in microseconds: from a cached read to a large
/// upload.
const BOUNDS: [u64; 12] = [
    250,
    1000,
    2500,
    10_000,
    25_000,
    100_000,
    250_000,
    1_000_000,
    2_500_000,
    10_000_000,
    60_000_000,
    u64::MAX,
];

/// What kind of request this is.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct RequestKind {
    /// The API that answers it.
    pub api: &'static str,
    /// What it asks for.
    pub operation: &'static str,
}

impl RequestKind {
    /// Returns the kind of a request to `api` for an unknown operation, or for one that has no name
    /// of its own.
    pub const fn other(api: &'static str) -> Self {
        Self {
            api,
            operation: "other",
        }
    }

    /// Returns the labels for this kind of request, followed by one more with that name and value.
    fn labels_with(self, name: &'static str, value: String) -> Labels {
        vec![
            ("api", self.api.to_owned()),
            ("operation", self.operation.to_owned()),
            (name, value),
        ]
    }
}

impl Default for RequestKind {
    fn default() -> Self {
        Self::other("http")
    }
}

/// The counts of all workers of a server.
#[derive(Debug, Clone, Default)]
pub struct RequestMetrics {
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug, Default)]
struct Shared {
    workers: Vec<Arc<Mutex<Tables>>>,
    /// The buckets that have series of their own.
    buckets: BTreeSet<String>,
}

/// Counts the requests of one worker. Add it to the data of that worker's application.
#[derive(Debug)]
pub struct Recorder {
    tables: Arc<Mutex<Tables>>,
    all: RequestMetrics,
}

#[derive(Debug, Default)]
struct Tables {
    /// By kind and status.
    requests: BTreeMap<(RequestKind, u16), Durations>,
    buckets: BTreeMap<String, BucketBytes>,
    /// The bytes sent, by the host names in the node's configuration.
    sites: BTreeMap<String, Counter>,
}

#[derive(Debug, Default, Clone)]
struct BucketBytes {
    received: Counter,
    sent: Counter,
}

#[derive(Debug, Default, Clone, Copy)]
struct Durations {
    /// The number of requests for each of [`BOUNDS`]; not cumulative.
    counts: [u64; BOUNDS.len()],
    micros: u64,
}

/// The counters to which the body of a response adds its bytes.
#[derive(Debug, Default, Clone)]
pub(crate) struct SentBytes {
    bucket: Option<Counter>,
    site: Option<Counter>,
}

impl SentBytes {
    pub(crate) fn add(&self, bytes: usize) {
        if let Some(bucket) = &self.bucket {
            bucket.inc_by(bytes as u64);
        }
        if let Some(site) = &self.site {
            site.inc_by(bytes as u64);
        }
    }
}

/// Counts the bodies of a request and of its response for `bucket`, if the request has succeeded.
/// The bytes of the response are added later, as they are sent.
pub fn count_for_bucket(request: &HttpRequest, status: StatusCode, bucket: &str) {
    if !status.is_success() {
        return;
    }
    let Some(recorder) = request.app_data::<Recorder>() else {
        return;
    };
    let BucketBytes { received, sent } = recorder.bucket(bucket);
    if let Some(connection) = request.conn_data::<Rc<Connection>>() {
        received.inc_by(connection.body_bytes.get());
    }
    note(request, |details| details.sent.bucket = Some(sent));
}

/// Counts the body of a response for a site. The name must come from the node's configuration.
pub fn count_for_site(request: &HttpRequest, site: &str) {
    let Some(recorder) = request.app_data::<Recorder>() else {
        return;
    };
    let mut tables = recorder.tables.lock();
    // Looking first avoids allocating the name for each request.
    let sent = match tables.sites.get(site) {
        Some(counter) => counter.clone(),
        None => tables.sites.entry(site.to_owned()).or_default().clone(),
    };
    note(request, |details| details.sent.site = Some(sent));
}

impl Recorder {
    /// Counts a request whose response headers were ready after `micros`.
    pub(super) fn record(&self, kind: RequestKind, status: u16, micros: u64) {
        let mut tables = self.tables.lock();
        let durations = tables.requests.entry((kind, status)).or_default();
        let interval = BOUNDS.partition_point(|bound| *bound < micros);
        durations.counts[interval] += 1;
        durations.micros = durations.micros.saturating_add(micros);
    }

    /// Returns this worker's counters for the bucket `name`. Once [`MAX_BUCKETS`] buckets have
    /// counters of their own, all others get those of [`OVERFLOW`].
    fn bucket(&self, name: &str) -> BucketBytes {
        let mut tables = self.tables.lock();
        if let Some(counters) = tables.buckets.get(name) {
            return counters.clone();
        }
        // The overflow entry is created last, below, after this worker has copied all buckets with
        // counters of their own. So if it exists, `name` is not one of those.
        if let Some(counters) = tables.buckets.get(OVERFLOW) {
            return counters.clone();
        }

        let mut shared = self.all.shared.lock();
        if shared.buckets.len() < MAX_BUCKETS {
            shared.buckets.insert(name.to_owned());
        }
        if shared.buckets.contains(name) {
            return tables.buckets.entry(name.to_owned()).or_default().clone();
        }

        // The list of named buckets is full, and so final. With a copy of it, this worker never
        // needs the shared lock again.
        for bucket in &shared.buckets {
            tables.buckets.entry(bucket.clone()).or_default();
        }
        tables
            .buckets
            .entry(OVERFLOW.to_owned())
            .or_default()
            .clone()
    }
}

impl RequestMetrics {
    /// Creates the recorder for a new worker.
    pub fn recorder(&self) -> Recorder {
        let tables = Arc::default();
        self.shared.lock().workers.push(Arc::clone(&tables));
        Recorder {
            tables,
            all: self.clone(),
        }
    }

    /// Adds the current counts of all workers to a registry.
    pub fn register(&self, registry: &mut Registry) {
        self.register_requests(registry);
        self.register_bytes(registry);
    }

    /// Returns the tables of all workers. The shared lock is released before the caller locks any
    /// of them, because a worker takes the shared lock while it holds its own.
    fn workers(&self) -> Vec<Arc<Mutex<Tables>>> {
        self.shared.lock().workers.clone()
    }

    /// Registers the numbers of requests by status, and their durations by class of status, because
    /// each histogram has many series.
    fn register_requests(&self, registry: &mut Registry) {
        let mut counts = BTreeMap::<Labels, u64>::new();
        let mut histograms = BTreeMap::new();
        for worker in self.workers() {
            let requests = worker.lock().requests.clone();
            for ((kind, status), durations) in requests {
                let labels = kind.labels_with("status", status.to_string());
                *counts.entry(labels).or_default() += durations.counts.iter().sum::<u64>();

                let labels = kind.labels_with("status_class", format!("{}xx", status / 100));
                let (sum, intervals) = histograms
                    .entry(labels)
                    .or_insert_with(|| (0.0, empty_intervals()));
                *sum += seconds(durations.micros);
                for ((_bound, total), count) in intervals.iter_mut().zip(durations.counts) {
                    *total += count;
                }
            }
        }

        registry.register(
            "requests",
            "Answered requests, by API, operation and HTTP status",
            Samples::Counters(counts),
        );
        registry.register(
            "request_duration_seconds",
            "Time from the headers of a request to the headers of its response",
            Samples::Histograms(histograms),
        );
    }

    /// Registers the bytes that each bucket and each site has received and sent.
    fn register_bytes(&self, registry: &mut Registry) {
        let mut bucket_received = BTreeMap::<Labels, u64>::new();
        let mut bucket_sent = BTreeMap::<Labels, u64>::new();
        let mut site_sent = BTreeMap::<Labels, u64>::new();
        for worker in self.workers() {
            let tables = worker.lock();
            for (bucket, bytes) in &tables.buckets {
                let labels = vec![("bucket", bucket.clone())];
                *bucket_received.entry(labels.clone()).or_default() += bytes.received.get();
                *bucket_sent.entry(labels).or_default() += bytes.sent.get();
            }
            for (site, sent) in &tables.sites {
                *site_sent.entry(vec![("site", site.clone())]).or_default() += sent.get();
            }
        }

        registry.register(
            "bucket_received_bytes",
            "Bytes in the bodies of successful requests, by bucket",
            Samples::Counters(bucket_received),
        );
        registry.register(
            "bucket_sent_bytes",
            "Bytes sent in the bodies of successful responses, by bucket",
            Samples::Counters(bucket_sent),
        );
        registry.register(
            "site_sent_bytes",
            "Bytes sent in the bodies of all responses, by the host name of the site",
            Samples::Counters(site_sent),
        );
    }
}

/// Returns the intervals of an empty histogram: each upper bound in seconds, with a count of 0.
fn empty_intervals() -> Vec<(f64, u64)> {
    let bounds = BOUNDS.map(|bound| match bound {
        u64::MAX => f64::INFINITY,
        micros => seconds(micros),
    });
    bounds.into_iter().map(|bound| (bound, 0)).collect()
}

fn seconds(micros: u64) -> f64 {
    micros as f64 / 1e6
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(metrics: &RequestMetrics) -> String {
        let mut registry = Registry::default();
        let mut text = String::new();
        metrics.register(&mut registry);
        prometheus_client::encoding::text::encode(&mut text, &registry).unwrap();
        text
    }

    #[test]
    fn a_scrape_adds_up_the_workers_and_a_bound_belongs_to_its_own_interval() {
        let metrics = RequestMetrics::default();
        for (status, micros) in [(200, 250), (206, 251), (200, 100_000_000)] {
            metrics
                .recorder()
                .record(RequestKind::other("s3"), status, micros);
        }
        let text = text(&metrics).replace("api=\"s3\",operation=\"other\",", "");
        for line in [
            "requests_total{status=\"200\"} 2\n",
            "requests_total{status=\"206\"} 1\n",
            "_bucket{le=\"0.00025\",status_class=\"2xx\"} 1\n",
            "_bucket{le=\"60.0\",status_class=\"2xx\"} 2\n",
            "_bucket{le=\"+Inf\",status_class=\"2xx\"} 3\n",
            "_count{status_class=\"2xx\"} 3\n",
            "_sum{status_class=\"2xx\"} 100.0005",
        ] {
            assert!(text.contains(line), "{line} in {text}");
        }
    }

    #[test]
    fn all_workers_name_the_same_limited_set_of_buckets() {
        let metrics = RequestMetrics::default();
        let first = metrics.recorder();
        let second = metrics.recorder();
        for number in 0..MAX_BUCKETS + 5 {
            first.bucket(&format!("b{number}")).sent.inc();
        }
        for name in ["late", "b7", "later"] {
            second.bucket(name).sent.inc();
        }
        let text = text(&metrics);
        assert_eq!(
            text.matches("bucket_sent_bytes_total{").count(),
            MAX_BUCKETS + 1
        );
        assert!(
            text.contains("sent_bytes_total{bucket=\"b7\"} 2\n")
                && text.contains("sent_bytes_total{bucket=\"_other\"} 7\n")
        );
    }
}
