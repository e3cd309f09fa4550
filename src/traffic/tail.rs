//! Follows the requests of all nodes. A client polls, and sends the position that it has reached at
//! each node.
//!
//! 1. A node keeps lines only for the filters that a client has polled within [`LEASE`].
//! 2. While a client keeps polling, it gets each line once, or learns how many it has missed.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use gossip_cdn_protocol::NodeId;
use gossip_cdn_runtime::owner_calls::OwnerCall;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_schema::site::requests::{RequestLine, TailQuery, TailResponse};
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::transport::AddressRange;
use gossip_cdn_service::{Error, Service};
use parking_lot::RwLock;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use crate::Traffic;
use crate::fan_out::{Answers, ask_all};
use crate::recorder::QUERY_REASON;

/// How long a tail keeps lines after it was last polled.
const LEASE: Duration = Duration::from_secs(15);
/// The maximum number of lines that one tail keeps.
const MAX_LINES: usize = 2048;
/// The maximum number of tails on a node.
const MAX_TAILS: usize = 32;
/// The maximum number of tails of one subject.
const MAX_TAILS_PER_SUBJECT: usize = MAX_TAILS / 4;

/// The body of an [`OwnerCall::Tail`].
#[derive(Debug, Serialize, Deserialize)]
pub struct TailQuestion {
    subject: Subject,
    filter: TailQuery,
    /// For each node, the number of the next line that the client wants.
    positions: BTreeMap<NodeId, u64>,
}

/// One node's answer to a [`TailQuestion`].
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeTail {
    lines: Vec<RequestLine>,
    /// How many lines were dropped before the client could read them.
    skipped: u64,
    /// The position from which the client continues.
    next: u64,
}

#[derive(Default)]
pub(crate) struct Tails(RwLock<Vec<Tail>>);

/// The latest lines that match one filter.
struct Tail {
    subject: Subject,
    filter: TailQuery,
    lines: VecDeque<RequestLine>,
    /// The number of the first line that the tail ever had. It is the time of the tail's start in
    /// microseconds, so that numbers rise across restarts.
    first: u64,
    /// The number that the next line will get.
    next: u64,
    last_polled: Instant,
}

impl Traffic {
    /// Returns the requests for `subject` that match `filter`, from all nodes, since the previous
    /// call. `filter.after` must be the `next` of that call's response.
    pub async fn tail(
        &self,
        service: &Service,
        subject: Subject,
        mut filter: TailQuery,
    ) -> Result<TailResponse, Error> {
        let invalid = |why: &str| Error::Invalid("bad-query", why.to_owned());
        check_filter(&filter).map_err(invalid)?;
        // The position is taken out of the filter, so that the next call finds the same tail.
        let positions = match filter.after.take() {
            Some(text) => serde_json::from_str(&text)
                .map_err(|_| invalid("`after` must be the `next` of the previous response."))?,
            None => BTreeMap::new(),
        };
        let question = TailQuestion {
            subject,
            filter,
            positions,
        };

        let local_tail = self.own_tail(service, &question)?;
        let Answers { received, missing } = ask_all(service, OwnerCall::Tail, &question, async {
            Some(local_tail)
        })
        .await?;

        let mut response = TailResponse {
            missing,
            ..TailResponse::default()
        };
        let mut positions = question.positions;
        for (node, tail) in received {
            response.requests.extend(tail.lines);
            response.skipped += tail.skipped;
            positions.insert(node, tail.next);
        }
        response
            .requests
            .sort_by(|one, other| one.time.cmp(&other.time));
        response.next = serde_json::to_string(&positions).map_err(Error::internal)?;
        Ok(response)
    }

    /// Returns this node's new lines for `question`. A tail collects the recent requests that match
    /// one filter. The first question with a new filter starts a tail and gets no lines. Fails if
    /// too many other tails are running.
    pub fn own_tail(&self, service: &Service, question: &TailQuestion) -> Result<NodeTail, Error> {
        let TailQuestion {
            subject,
            filter,
            positions,
        } = question;
        let mut tails = self.tails.0.write();
        tails.retain(Tail::is_active);
        if let Some(tail) = tails
            .iter_mut()
            .find(|tail| tail.subject == *subject && tail.filter == *filter)
        {
            return Ok(tail.read(positions.get(&service.id()).copied()));
        }

        let tails_of_subject = tails.iter().filter(|tail| tail.subject == *subject).count();
        if tails.len() >= MAX_TAILS || tails_of_subject >= MAX_TAILS_PER_SUBJECT {
            let why =
                "Too many tails with other filters are running. End one, and wait 15 seconds.";
            return Err(Error::Busy(15, why.to_owned()));
        }

        // Line numbers start at the current time, so that they keep rising across restarts.
        let now_micros = service.now().0 * 1000;
        tails.push(Tail {
            subject: subject.clone(),
            filter: filter.clone(),
            lines: VecDeque::new(),
            first: now_micros,
            next: now_micros,
            last_polled: Instant::now(),
        });
        Ok(NodeTail {
            lines: Vec::new(),
            skipped: 0,
            next: now_micros,
        })
    }
}

impl Tails {
    pub(crate) fn is_followed(&self, subject: &Subject) -> bool {
        self.0.read().iter().any(|tail| tail.subject == *subject)
    }

    /// Appends `line` to each tail of `subject` whose filter it matches. A full tail drops its
    /// oldest line.
    pub(crate) fn push(&self, subject: &Subject, line: &RequestLine) {
        let mut tails = self.0.write();
        tails.retain(Tail::is_active);
        for tail in tails.iter_mut() {
            if tail.subject != *subject || !matches(&tail.filter, line) {
                continue;
            }
            if tail.lines.len() == MAX_LINES {
                tail.lines.pop_front();
            }
            tail.lines.push_back(line.clone());
            tail.next += 1;
        }
    }
}

impl Tail {
    fn is_active(&self) -> bool {
        self.last_polled.elapsed() < LEASE
    }

    /// Returns the lines from number `position` on, and keeps the tail from expiring. A client
    /// without a position starts at the end.
    fn read(&mut self, position: Option<u64>) -> NodeTail {
        self.last_polled = Instant::now();
        let position = position.unwrap_or(self.next).clamp(self.first, self.next);
        let unread = self.next - position;

        // The oldest unread lines may have been dropped already.
        let available = usize::try_from(unread)
            .unwrap_or(usize::MAX)
            .min(self.lines.len());
        let start = self.lines.len() - available;
        NodeTail {
            lines: self.lines.range(start..).cloned().collect(),
            skipped: unread - available as u64,
            next: self.next,
        }
    }
}

/// Refuses a filter that no request can match. The error is a sentence for the client.
fn check_filter(filter: &TailQuery) -> Result<(), &'static str> {
    if let Some(status) = &filter.status
        && !is_status_pattern(status)
    {
        return Err("The status must be one such as 404, or a class such as 5xx.");
    }
    if let Some(path) = &filter.path
        && !path.starts_with('/')
    {
        return Err("The path must begin with a slash.");
    }
    if let Some(name) = &filter.cache
        && !is_cache_result_or_reason(name)
    {
        return Err(
            "The result of the cache must be hit, stale, revalidated, miss, bypass, error, or the \
             reason for a miss.",
        );
    }
    if let Some(range) = &filter.client
        && range.parse::<AddressRange>().is_err()
    {
        return Err("The client must be an IP address, or a range such as 10.1.0.0/16.");
    }
    Ok(())
}

/// Returns whether `text` is a status such as `404`, or a class such as `5xx`.
fn is_status_pattern(text: &str) -> bool {
    text.len() == 3 && text.trim_end_matches('x').parse::<u16>().is_ok()
}

fn is_cache_result_or_reason(name: &str) -> bool {
    ["hit", "stale", "revalidated", "miss", "bypass", "error"].contains(&name)
        || MissReason::explain(name).is_some()
        || name.starts_with(QUERY_REASON)
}

/// Returns whether `line` meets every condition that `filter` has.
fn matches(filter: &TailQuery, line: &RequestLine) -> bool {
    if let Some(pattern) = &filter.status {
        let leading_digits = pattern.trim_end_matches('x');
        if !line.status.to_string().starts_with(leading_digits) {
            return false;
        }
    }
    if let Some(method) = &filter.method
        && !line.method.eq_ignore_ascii_case(method)
    {
        return false;
    }
    if let Some(prefix) = &filter.path
        && !line.path.starts_with(prefix)
    {
        return false;
    }
    if let Some(name) = &filter.cache
        && !has_cache_result_or_reason(line, name)
    {
        return false;
    }
    match &filter.client {
        Some(range) => range
            .parse::<AddressRange>()
            .is_ok_and(|range| range.contains(line.client)),
        None => true,
    }
}

/// Returns whether `name` is the cache result of `line`, or the reason for its miss. The name
/// `miss` matches every reason.
fn has_cache_result_or_reason(line: &RequestLine, name: &str) -> bool {
    if line.cache.as_deref() == Some(name) {
        return true;
    }
    line.reason
        .as_ref()
        .is_some_and(|reason| name == "miss" || reason == name)
}
