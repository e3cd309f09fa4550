//! Passes the finished requests of one worker to the statistics, the tails and the logs.

use std::borrow::Cow;
use std::cell::LazyCell;
use std::rc::Rc;
use std::sync::Arc;

use actix_web::web::Data;
use gossip_cdn_platform::address::network_of;
use gossip_cdn_protocol::model::object::is_bucket_name;
use gossip_cdn_schema::site::misses::MissReason;
use gossip_cdn_schema::site::traffic::Subject;
use gossip_cdn_server::request::tap::{Finished, Tap};
use gossip_cdn_service::Service;
use parking_lot::Mutex;

use crate::Traffic;
use crate::periods::minute_of;
use crate::redaction::{self, MAX_VALUE, shortened};
use crate::statistics::{Pending, Statistics};
use crate::summary::{List, Summary};

/// The name of a reason is this, followed by a parameter, if that has caused the miss.
pub(crate) const QUERY_REASON: &str = "query:";

struct Recorder {
    traffic: Arc<Traffic>,
    service: Data<Service>,
    /// `None` if the node keeps no statistics.
    pending: Option<Arc<Mutex<Pending>>>,
}

impl Traffic {
    /// The tap for the worker that has this service.
    pub fn tap(self: &Arc<Self>, service: Data<Service>) -> Tap {
        let recorder = Recorder {
            traffic: Arc::clone(self),
            service,
            pending: self.statistics.as_ref().map(Statistics::add_worker),
        };
        Tap(Rc::new(move |finished| recorder.record(finished)))
    }
}

impl Recorder {
    fn record(&self, finished: &Finished) {
        let Self {
            traffic,
            service,
            pending,
        } = self;
        let subject = &finished.subject;
        let now = service.now();
        let reason = self.reason(finished);
        if let Some(pending) = pending
            .as_ref()
            .filter(|pending| self.exists(subject, pending))
        {
            let mut pending = pending.lock();
            let capacity = pending.capacity();
            pending.update(subject, minute_of(now), |summary| {
                count(summary, finished, reason.as_deref(), capacity)
            });
        }
        let line = LazyCell::new(|| {
            redaction::line(finished, reason.as_deref(), &service.settings.name, now)
        });
        if traffic.tails.is_followed(subject) {
            traffic.tails.push(subject, &line);
        }
        if let Some(log) = traffic.logs.settings_of(subject)
            && !traffic.logs.push(subject, &log, &line, now)
        {
            traffic.count_dropped(subject, now, 1);
        }
    }

    /// A client must not be able to make up subjects.
    fn exists(&self, subject: &Subject, pending: &Mutex<Pending>) -> bool {
        let Subject::Bucket(name) = subject else {
            return true;
        };
        let is_known = pending.lock().has(subject);
        is_known
            || is_bucket_name(name)
                && self
                    .service
                    .buckets
                    .bucket(name)
                    .is_ok_and(|bucket| bucket.is_some())
    }

    fn reason(
        &self,
        Finished {
            request,
            subject,
            status,
            bytes,
            cache,
            ..
        }: &Finished,
    ) -> Option<Cow<'static, str>> {
        let reason = cache.as_ref()?.reason?;
        if reason == MissReason::Absent
            && *status == 200
            && let Some(parameter) = self.traffic.variants.blame(
                subject.name()?,
                request.path(),
                request.query_string(),
                *bytes,
            )
        {
            return Some(format!("{QUERY_REASON}{parameter}").into());
        }
        Some(reason.name().into())
    }
}

fn count(summary: &mut Summary, finished: &Finished, reason: Option<&str>, capacity: usize) {
    let Finished {
        request,
        subject,
        client,
        status,
        bytes,
        cache,
        ..
    } = finished;
    let counts = &mut summary.counts;
    counts.requests += 1;
    counts.bytes += bytes;
    counts.hits += u64::from(cache.is_some() && reason.is_none());
    counts.misses += u64::from(reason.is_some());
    counts.errors += u64::from(*status >= 500);
    *summary.statuses.entry(*status).or_default() += 1;

    let mut add = |list, value: Option<&str>| {
        if let Some(value) = value {
            summary
                .lists
                .entry(list)
                .or_default()
                .add(shortened(value, MAX_VALUE), 1, capacity);
        }
    };
    add(List::Results, cache.map(|cache| cache.name));
    add(List::Reasons, reason);
    if subject.name().is_some() {
        let path = redaction::path(request.path(), request.query_string());
        add(List::Paths, Some(&path));
        add(List::MissedPaths, reason.and(Some(&path)));
        add(List::Referrers, redaction::referrer(request));
        add(List::Networks, Some(&network_of(*client).to_string()));
    }
}
