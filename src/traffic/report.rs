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
use crate::summary::{List, Merge};

/// Most entries of a list in a response.
const MAX_ENTRIES: usize = 100;
/// A reason gets advice if at least one in so many misses has it.
const ADVISED: u64 = 10;

/// The body of an [`OwnerCall::Traffic`].
#[derive(Debug, Serialize, Deserialize)]
pub struct ReportQuestion {
    subject: Subject,
    window: Window,
}

/// The answer to it.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeReport {
    name: String,
    excerpt: Excerpt,
    /// For each server of the subject's origins, whether it is down.
    origins: BTreeMap<String, bool>,
    log_errors: Vec<String>,
}

impl Traffic {
    /// The traffic of all nodes for a subject, from at least so long ago until now. `cache`
    /// describes this node's.
    pub async fn report(
        &self,
        service: &Service,
        cache: &CacheResponse,
        subject: Subject,
        length: Duration,
    ) -> Result<TrafficResponse, Error> {
        let too_long = || {
            Error::Invalid(
                "bad-query",
                "The nodes keep their statistics for 90 days. Choose a shorter time.".to_owned(),
            )
        };
        let question = ReportQuestion {
            subject,
            window: Window::ending(service.now(), length).ok_or_else(too_long)?,
        };
        let own = async { self.own_report(service, cache, &question).await.ok() };
        let Answers { received, missing } =
            ask_all(service, OwnerCall::Traffic, &question, own).await?;
        let mut response = TrafficResponse {
            subject: question.subject.to_string(),
            missing,
            ..TrafficResponse::default()
        };
        let mut sum = Excerpt::default();
        for (
            _,
            NodeReport {
                name,
                excerpt,
                origins,
                log_errors,
            },
        ) in received
        {
            sum.summary.merge(&excerpt.summary);
            Merge::merge(&mut sum.series, &excerpt.series);
            for (url, is_down) in origins {
                response
                    .origins
                    .entry(url)
                    .or_default()
                    .extend(is_down.then(|| name.clone()));
            }
            response
                .log_errors
                .extend(log_errors.iter().map(|error| format!("{name} {error}")));
            response.nodes.push(Ranked {
                name,
                requests: excerpt.summary.counts.requests,
                uncertainty: 0,
            });
        }
        response.nodes.sort_by_key(|node| Reverse(node.requests));
        describe(&mut response, sum, question.window);
        Ok(response)
    }

    /// The part of this node. Fails if it keeps no statistics, or cannot read them.
    pub async fn own_report(
        &self,
        service: &Service,
        cache: &CacheResponse,
        question: &ReportQuestion,
    ) -> Result<NodeReport, Error> {
        let ReportQuestion { subject, window } = question;
        let statistics = self.statistics.as_ref().ok_or_else(|| {
            Error::NotFound("no-statistics", "This node keeps no statistics.".to_owned())
        })?;
        let is_meant = |other: &Subject| [other, &Subject::All].contains(&subject);
        let mut origins = BTreeMap::new();
        for (name, origin) in &cache.origins {
            if name
                .split_once('/')
                .is_some_and(|(site, _)| is_meant(&Subject::Site(site.to_owned())))
            {
                for url in &origin.urls {
                    *origins.entry(url.clone()).or_default() |= origin.down.contains(url);
                }
            }
        }
        let excerpt = statistics.read(subject.clone(), *window).await?;
        Ok(NodeReport {
            name: service.settings.name.clone(),
            excerpt,
            origins,
            log_errors: self.logs.errors(is_meant),
        })
    }
}

fn describe(response: &mut TrafficResponse, Excerpt { summary, series }: Excerpt, window: Window) {
    let starts = (0..)
        .map(|period| window.from + period * window.series_step)
        .take_while(|start| *start <= window.last);
    response.from = rfc3339(WallTime(window.from * 1000));
    response.step_seconds = window.series_step;
    response.series = starts
        .map(|start| series.get(&start).copied().unwrap_or_default())
        .collect();
    response.origin_latency = summary
        .latency(50)
        .zip(summary.latency(95))
        .map(|(median_ms, p95_ms)| Latency { median_ms, p95_ms });
    response.totals = summary.counts;
    response.statuses = summary.statuses;
    response.dropped_log_lines = summary.dropped_log_lines;
    let mut lists = summary.lists;
    let mut take = |list| {
        lists
            .remove(&list)
            .unwrap_or_default()
            .ranked()
            .into_iter()
            .take(MAX_ENTRIES)
    };
    response.results = take(List::Results)
        .map(|entry| (entry.name, entry.requests))
        .collect();
    response.reasons = take(List::Reasons)
        .map(|entry| explain(entry, summary.counts.misses))
        .collect();
    let names = [
        ("paths", List::Paths),
        ("missed_paths", List::MissedPaths),
        ("referrers", List::Referrers),
        ("networks", List::Networks),
        ("subjects", List::Subjects),
    ];
    response.top = names
        .map(|(name, list)| (name.to_owned(), take(list).collect()))
        .into();
}

fn explain(Ranked { name, requests, .. }: Ranked, misses: u64) -> ReasonResponse {
    let (meaning, advice) = if let Some(parameter) = name.strip_prefix(QUERY_REASON) {
        let advice =
            format!("If `{parameter}` does not change your pages, add it to `ignore_query`.");
        (
            format!("The URL differs from others only in `{parameter}`."),
            Some(advice),
        )
    } else {
        let (meaning, advice) = MissReason::explain(&name).unwrap_or_default();
        (meaning.to_owned(), advice.map(str::to_owned))
    };
    ReasonResponse {
        name,
        requests,
        meaning,
        advice: advice.filter(|_| requests >= misses.div_ceil(ADVISED)),
    }
}
