//! Adds up the statistics of all nodes, and gives advice on the misses.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::time::Duration;

use gossip_cdn_protocol::WallTime;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::cache::CacheResponse;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_schema::site::traffic::{Latency, Ranked, ReasonResponse, Subject, TrafficResponse};
use gossip_cdn_schema::time::rfc3339;
use gossip_cdn_service::{Error, Service};
use serde::{Deserialize, Serialize};

use crate::Traffic;
use crate::database::Excerpt;
use crate::fan_out::{Answers, ask_all};
use crate::periods::Window;
use crate::recorder::QUERY_REASON;
use crate::summary::{List, Merge, Summary};

/// The maximum number of entries of a list in a response.
const MAX_ENTRIES: usize = 100;
/// A reason gets advice if it accounts for at least the number of misses divided by this.
const ADVICE_DIVISOR: u64 = 10;

/// The body of an [`OwnerCall::Traffic`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportQuestion {
    subject: Subject,
    window: Window,
}

/// One node's answer to a [`ReportQuestion`].
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    /// The name of the node.
    name: String,
    excerpt: Excerpt,
    /// For each server of the subject's origins, whether it is down.
    origins: BTreeMap<String, bool>,
    log_errors: Vec<String>,
}

impl Traffic {
    /// Returns the traffic of `subject` on all nodes, for at least the last `length` of time.
    /// `cache` describes the cache and the origins of this node.
    pub async fn report(
        &self,
        service: &Service,
        cache: &CacheResponse,
        subject: Subject,
        length: Duration,
    ) -> Result<TrafficResponse, Error> {
        let Some(window) = Window::ending(service.now(), length) else {
            return Err(Error::Invalid(
                "bad-query",
                "The nodes keep their statistics for 90 days. Choose a shorter time.".to_owned(),
            ));
        };
        let question = ReportQuestion { subject, window };
        let local_report = async { self.own_report(service, cache, &question).await.ok() };
        let Answers { received, missing } =
            ask_all(service, OwnerCall::Traffic, &question, local_report).await?;

        let mut response = TrafficResponse {
            subject: question.subject.to_string(),
            missing,
            ..TrafficResponse::default()
        };
        let mut sum = Excerpt::default();
        for (_, report) in received {
            sum.summary.merge(&report.excerpt.summary);
            Merge::merge(&mut sum.series, &report.excerpt.series);
            add_node(&mut response, report);
        }
        response.nodes.sort_by_key(|node| Reverse(node.requests));
        set_series(&mut response, &sum, window);
        set_summary(&mut response, sum.summary);
        Ok(response)
    }

    /// Returns this node's answer to `question`. Fails if the node keeps no statistics, or cannot
    /// read them.
    pub async fn own_report(
        &self,
        service: &Service,
        cache: &CacheResponse,
        question: &ReportQuestion,
    ) -> Result<NodeReport, Error> {
        let statistics = self.statistics.as_ref().ok_or_else(|| {
            Error::NotFound("no-statistics", "This node keeps no statistics.".to_owned())
        })?;
        let origins = origin_health(cache, question);
        let excerpt = statistics
            .read(question.subject.clone(), question.window)
            .await?;
        Ok(NodeReport {
            name: service.settings.name.clone(),
            excerpt,
            origins,
            log_errors: self.logs.errors(|subject| question.includes(subject)),
        })
    }
}

impl ReportQuestion {
    /// Returns whether the report covers `subject`.
    fn includes(&self, subject: &Subject) -> bool {
        self.subject == Subject::All || self.subject == *subject
    }
}

/// Returns the URL of each origin server of the sites that `question` covers, and whether it is
/// down.
fn origin_health(cache: &CacheResponse, question: &ReportQuestion) -> BTreeMap<String, bool> {
    let mut is_down = BTreeMap::new();
    for (name, origin) in &cache.origins {
        // The name has the form `SITE/ORIGIN`.
        let Some((site, _)) = name.split_once('/') else {
            continue;
        };
        if question.includes(&Subject::Site(site.to_owned())) {
            for url in &origin.urls {
                // Several origins may share a server. It counts as down if it is down for any of
                // them.
                *is_down.entry(url.clone()).or_default() |= origin.down.contains(url);
            }
        }
    }
    is_down
}

/// Adds what `response` lists for each node: the origin servers that it finds down, the errors of
/// its logs, and its number of requests.
fn add_node(response: &mut TrafficResponse, report: NodeReport) {
    let name = report.name;
    for (url, is_down) in report.origins {
        let down_at_nodes = response.origins.entry(url).or_default();
        if is_down {
            down_at_nodes.push(name.clone());
        }
    }
    for error in report.log_errors {
        response.log_errors.push(format!("{name} {error}"));
    }
    response.nodes.push(Ranked {
        name,
        requests: report.excerpt.summary.counts.requests,
        uncertainty: 0,
    });
}

/// Fills in the counts of each period of `window`. A period without requests gets zeros.
fn set_series(response: &mut TrafficResponse, excerpt: &Excerpt, window: Window) {
    response.from = rfc3339(WallTime(window.from * 1000));
    response.step_seconds = window.series_step;
    let mut start = window.from;
    while start <= window.last {
        let counts = excerpt.series.get(&start).copied().unwrap_or_default();
        response.series.push(counts);
        start += window.series_step;
    }
}

/// Fills in the totals of the whole window, and the lists of its most frequent values.
fn set_summary(response: &mut TrafficResponse, summary: Summary) {
    if let Some(median_ms) = summary.latency(50)
        && let Some(p95_ms) = summary.latency(95)
    {
        response.origin_latency = Some(Latency { median_ms, p95_ms });
    }
    response.totals = summary.counts;
    response.statuses = summary.statuses;
    response.dropped_log_lines = summary.dropped_log_lines;

    let mut lists = summary.lists;
    let mut most_frequent = |list| {
        let top = lists.remove(&list).unwrap_or_default();
        top.ranked().into_iter().take(MAX_ENTRIES)
    };
    response.results = most_frequent(List::Results)
        .map(|entry| (entry.name, entry.requests))
        .collect();
    response.reasons = most_frequent(List::Reasons)
        .map(|entry| explain(entry, summary.counts.misses))
        .collect();
    for (name, list) in [
        ("paths", List::Paths),
        ("missed_paths", List::MissedPaths),
        ("referrers", List::Referrers),
        ("networks", List::Networks),
        ("subjects", List::Subjects),
        ("refusals", List::Refusals),
    ] {
        response
            .top
            .insert(name.to_owned(), most_frequent(list).collect());
    }
}

/// Explains a reason for cache misses. Advice is added only if the reason accounts for a
/// significant share of `total_misses`.
fn explain(reason: Ranked, total_misses: u64) -> ReasonResponse {
    let Ranked { name, requests, .. } = reason;
    let (meaning, advice) = if let Some(parameter) = name.strip_prefix(QUERY_REASON) {
        let meaning = format!("The URL differs from others only in `{parameter}`.");
        let advice =
            format!("If `{parameter}` does not change your pages, add it to `ignore_query`.");
        (meaning, Some(advice))
    } else {
        let (meaning, advice) = MissReason::explain(&name).unwrap_or_default();
        (meaning.to_owned(), advice.map(str::to_owned))
    };
    let is_significant = requests >= total_misses.div_ceil(ADVICE_DIVISOR);
    ReasonResponse {
        name,
        requests,
        meaning,
        advice: if is_significant { advice } else { None },
    }
}
