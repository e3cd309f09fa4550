//! A fuzzer for access control. It asks a node for a private object in many spellings of the path,
//! host and query.
//!
//! 1. Each request is sent without a key, and with a key for another bucket. A read is also sent
//!    with the right key.
//! 2. The first two answers must contain no bytes, names or hashes of the object or of its
//!    neighbours. A name does not count if the request contained it, because an error message may
//!    repeat it.
//! 3. With the right key, at least a tenth of the requests must get the object. Otherwise the
//!    fuzzer would only show that the node rejects nonsense.
//! 4. A request depends only on the seed and its number, so a run can be repeated with any number
//!    of threads.

#![expect(clippy::disallowed_methods, reason = "a signature needs the time")]

mod connection;
pub mod cost;
mod credentials;
pub mod guarded;
mod random;
mod requests;
mod victim;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use gossip_cdn_cluster::{Node, ROOT};

use crate::connection::Connection;
use crate::credentials::Scheme;
use crate::random::Random;
use crate::requests::Request;
use crate::victim::{BUCKET, OTHER_BUCKET, PUBLIC_PREFIX, SITE, Victim};

/// The node under test. Both keys have the form `ID:SECRET`.
#[derive(Debug, Clone)]
pub struct Target {
    /// The node's `host:port`.
    pub authority: String,
    /// A key that may read and write everything.
    pub key: String,
    /// A valid key that may not read the bucket `backups`.
    pub other_key: String,
}

/// The counts of a run that found no leak.
#[derive(Debug, Default)]
pub struct Report {
    /// For each scheme: how many requests were generated, and how many of them got the object with
    /// the right key.
    reached: BTreeMap<Scheme, (u64, u64)>,
    /// How often each status was the answer to a request without the right key.
    statuses: BTreeMap<String, u64>,
}

/// Starts a locked node on which the private object is next to a public prefix, and its bucket is
/// also a web site.
pub fn start_node() -> (Node, Target) {
    // The HTTP library logs every malformed request as an error.
    let node = Node::locked_with(&["--failed-logins", "0", "--log", "error,actix_http=off"])
        .serving(SITE, BUCKET);
    node.write(&format!("/{BUCKET}/{PUBLIC_PREFIX}a.txt"), b"public");
    assert_eq!(
        node.as_admin(
            "PATCH",
            &format!("/-/buckets/{BUCKET}?public=true&listable=true&prefix={PUBLIC_PREFIX}")
        )
        .status,
        200
    );
    let other_key = node.issue(&[&format!("admin:{OTHER_BUCKET}")]);
    let target = Target {
        authority: node.server.authority().to_owned(),
        key: ROOT.to_owned(),
        other_key,
    };
    (node, target)
}

/// Uploads the private object and sends that many different requests. The error describes the first
/// leak.
pub fn run(target: &Target, seed: u64, requests: u64, threads: usize) -> Result<Report, String> {
    let victim = Victim::upload(target, seed);
    let next = AtomicU64::new(0);
    let work = || {
        let mut connection = Connection::new(&target.authority);
        let mut report = Report::default();
        for number in std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
            .take_while(|number| *number < requests)
        {
            let mut random = Random::new(seed, number);
            let scheme = random.pick(&Scheme::ALL);
            let request =
                Request::generate(&mut random, &target.authority, &victim, scheme.is_signed());
            if let Err(finding) = report.probe(&mut connection, target, &victim, &request, scheme) {
                next.store(requests, Ordering::Relaxed);
                return Err(format!("request {number} of seed {seed}: {finding}"));
            }
        }
        Ok(report)
    };
    let report = std::thread::scope(|scope| {
        let workers: Vec<_> = (0..threads).map(|_| scope.spawn(work)).collect();
        workers
            .into_iter()
            .try_fold(Report::default(), |sum, worker| {
                worker.join().unwrap().map(|report| sum.plus(report))
            })
    })?;
    let reached: u64 = report.reached.values().map(|(_, reached)| reached).sum();
    if reached * 10 < requests || report.reached.values().any(|(_, reached)| *reached == 0) {
        return Err(format!(
            "too few requests get the object even with the right key\n{report}"
        ));
    }
    Ok(report)
}

impl Report {
    /// Sends one request without a key, with the other key and, if it is a read, with the right
    /// key.
    fn probe(
        &mut self,
        connection: &mut Connection,
        target: &Target,
        victim: &Victim,
        request: &Request,
        scheme: Scheme,
    ) -> Result<(), String> {
        let mut exchange = |sent: &Request| {
            connection
                .exchange(sent)
                .map_err(|error| format!("no answer ({error}) to\n{sent}"))
        };
        for (who, sent) in [
            ("no key", request.clone()),
            ("the other key", scheme.apply(&target.other_key, request)),
        ] {
            let answer = exchange(&sent)?;
            if let Some(secret) = victim.leaked(request, &answer) {
                return Err(format!(
                    "a client with {who} learns {secret:?}\n{sent}{answer}"
                ));
            }
            *self
                .statuses
                .entry(answer.split(' ').nth(1).unwrap_or_default().to_owned())
                .or_default() += 1;
        }
        let (sent, reached) = self.reached.entry(scheme).or_default();
        *sent += 1;
        // With the right key, a copy would succeed and put the object where the other key may read
        // it.
        if request.is_read() {
            *reached +=
                u64::from(victim.is_served_in(&exchange(&scheme.apply(&target.key, request))?));
        }
        Ok(())
    }

    fn plus(mut self, other: Self) -> Self {
        for (scheme, (sent, reached)) in other.reached {
            let sum = self.reached.entry(scheme).or_default();
            *sum = (sum.0 + sent, sum.1 + reached);
        }
        for (status, count) in other.statuses {
            *self.statuses.entry(status).or_default() += count;
        }
        self
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for (scheme, (sent, reached)) in &self.reached {
            writeln!(
                f,
                "{scheme:?}: {reached} of {sent} requests got the object with the right key"
            )?;
        }
        let statuses: Vec<_> = self
            .statuses
            .iter()
            .map(|(status, count)| format!("{status}: {count}"))
            .collect();
        write!(f, "statuses without the right key: {}", statuses.join(", "))
    }
}
