//! Follows the requests of all nodes. A client asks again and again, with the position that it has
//! reached at each.
//!
//! 1. A node collects lines only for the filters that it was asked for within [`LEASE`].
//! 2. While a client keeps asking, it gets each line once, or is told how many it has missed.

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

const LEASE: Duration = Duration::from_secs(15);
/// Most lines that wait for one filter.
const MAX_LINES: usize = 2048;
/// Most filters of a node. One subject can have a quarter of them.
const MAX_TAILS: usize = 32;

/// The body of an [`OwnerCall::Tail`].
#[derive(Debug, Serialize, Deserialize)]
pub struct TailQuestion {
    subject: Subject,
    filter: TailQuery,
    /// For each node, the number of the next line that the client wants.
    positions: BTreeMap<NodeId, u64>,
}

/// The answer to it.
#[derive(Debug, Serialize, Deserialize)]
pub struct NodeTail {
    lines: Vec<RequestLine>,
    skipped: u64,
    next: u64,
}

#[derive(Default)]
pub(crate) struct Tails(RwLock<Vec<Tail>>);

/// The latest lines that match one filter.
struct Tail {
    subject: Subject,
    filter: TailQuery,
    lines: VecDeque<RequestLine>,
    /// The number of its very first line: the time of its start in microseconds, so that numbers
    /// rise across restarts.
    first: u64,
    next: u64,
    asked: Instant,
}

impl Traffic {
    /// The requests for a subject at all nodes since the previous call, whose `next` is in the
    /// query.
    pub async fn tail(
        &self,
        service: &Service,
        subject: Subject,
        mut filter: TailQuery,
    ) -> Result<TailResponse, Error> {
        let invalid = |why: &str| Error::Invalid("bad-query", why.to_owned());
        check(&filter).map_err(invalid)?;
        let positions = filter
            .after
            .take()
            .map(|text| serde_json::from_str(&text))
            .transpose();
        let positions = positions
            .map_err(|_| invalid("`after` must be the `next` of the previous response."))?
            .unwrap_or_default();
        let mut question = TailQuestion {
            subject,
            filter,
            positions,
        };
        let own = self.own_tail(service, &question)?;
        let Answers { received, missing } =
            ask_all(service, OwnerCall::Tail, &question, async { Some(own) }).await?;
        let mut response = TailResponse {
            missing,
            ..TailResponse::default()
        };
        for (
            node,
            NodeTail {
                lines,
                skipped,
                next,
            },
        ) in received
        {
            response.requests.extend(lines);
            response.skipped += skipped;
            question.positions.insert(node, next);
        }
        response
            .requests
            .sort_by(|one, other| one.time.cmp(&other.time));
        Ok(TailResponse {
            next: serde_json::to_string(&question.positions).map_err(Error::internal)?,
            ..response
        })
    }

    /// The part of this node. Fails if it has too many other filters.
    pub fn own_tail(
        &self,
        service: &Service,
        TailQuestion {
            subject,
            filter,
            positions,
        }: &TailQuestion,
    ) -> Result<NodeTail, Error> {
        let mut tails = self.tails.0.write();
        tails.retain(Tail::is_wanted);
        if let Some(tail) = tails
            .iter_mut()
            .find(|tail| tail.subject == *subject && tail.filter == *filter)
        {
            return Ok(tail.read(positions.get(&service.id()).copied()));
        }
        if tails.len() >= MAX_TAILS
            || tails.iter().filter(|tail| tail.subject == *subject).count() >= MAX_TAILS / 4
        {
            return Err(Error::Busy(
                15,
                "Too many tails with other filters are running. End one, and wait 15 seconds."
                    .to_owned(),
            ));
        }
        let first = service.now().0 * 1000;
        tails.push(Tail {
            subject: subject.clone(),
            filter: filter.clone(),
            lines: VecDeque::new(),
            first,
            next: first,
            asked: Instant::now(),
        });
        Ok(NodeTail {
            lines: Vec::new(),
            skipped: 0,
            next: first,
        })
    }
}

impl Tails {
    pub(crate) fn is_followed(&self, subject: &Subject) -> bool {
        self.0.read().iter().any(|tail| tail.subject == *subject)
    }

    pub(crate) fn push(&self, subject: &Subject, line: &RequestLine) {
        let mut tails = self.0.write();
        tails.retain(Tail::is_wanted);
        for tail in tails
            .iter_mut()
            .filter(|tail| tail.subject == *subject && matches(&tail.filter, line))
        {
            if tail.lines.len() == MAX_LINES {
                tail.lines.pop_front();
            }
            tail.lines.push_back(line.clone());
            tail.next += 1;
        }
    }
}

impl Tail {
    fn is_wanted(&self) -> bool {
        self.asked.elapsed() < LEASE
    }

    fn read(&mut self, position: Option<u64>) -> NodeTail {
        self.asked = Instant::now();
        let unread = position.map_or(0, |position| {
            self.next - position.clamp(self.first, self.next)
        });
        let kept = usize::try_from(unread)
            .unwrap_or(usize::MAX)
            .min(self.lines.len());
        NodeTail {
            lines: self
                .lines
                .range(self.lines.len() - kept..)
                .cloned()
                .collect(),
            skipped: unread - kept as u64,
            next: self.next,
        }
    }
}

/// Refuses a filter that nothing can match.
fn check(
    TailQuery {
        status,
        path,
        cache,
        client,
        ..
    }: &TailQuery,
) -> Result<(), &'static str> {
    let is_status =
        |text: &String| text.len() == 3 && text.trim_end_matches('x').parse::<u16>().is_ok();
    let is_result = |name: &String| {
        ["hit", "stale", "revalidated", "miss", "bypass", "error"].contains(&name.as_str())
            || MissReason::explain(name).is_some()
            || name.starts_with(QUERY_REASON)
    };
    if !status.iter().all(is_status) {
        Err("The status must be one such as 404, or a class such as 5xx.")
    } else if !path.iter().all(|path| path.starts_with('/')) {
        Err("The path must begin with a slash.")
    } else if !cache.iter().all(is_result) {
        Err(
            "The result of the cache must be hit, stale, revalidated, miss, bypass, error, or the \
             reason for a miss.",
        )
    } else if !client
        .iter()
        .all(|range| range.parse::<AddressRange>().is_ok())
    {
        Err("The client must be an IP address, or a range such as 10.1.0.0/16.")
    } else {
        Ok(())
    }
}

fn matches(
    TailQuery {
        status,
        method,
        path,
        cache,
        client,
        ..
    }: &TailQuery,
    line: &RequestLine,
) -> bool {
    status.iter().all(|status| {
        line.status
            .to_string()
            .starts_with(status.trim_end_matches('x'))
    }) && method
        .iter()
        .all(|method| line.method.eq_ignore_ascii_case(method))
        && path.iter().all(|path| line.path.starts_with(path))
        && cache.iter().all(|name| {
            line.cache == *cache || line.reason == *cache || name == "miss" && line.reason.is_some()
        })
        && client.iter().all(|range| {
            range
                .parse()
                .is_ok_and(|range: AddressRange| range.contains(line.client))
        })
}
