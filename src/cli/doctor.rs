//! The `doctor` command: diagnoses a node and suggests fixes.
//!
//! 1. Every check that finds a problem suggests a remedy.
//! 2. A check that cannot get the information it needs reports unknown, which is neither a pass nor
//!    a failure.
//! 3. Every fault gives the exit code 1, also a node that does not answer: for `doctor` that is a
//!    diagnosis.

mod clocks;
mod consensus;
mod data;
mod dns;
mod members;
mod origins;
mod reachability;
mod readiness;
mod storage;
mod versions;
mod webhooks;

use std::time::Duration;

use awc::http::header;
use clap::Args;
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_schema::buckets::import::ImportsResponse;
use gossip_cdn_schema::health::Storage;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_schema::site::admin::HostsResponse;
use gossip_cdn_schema::site::requests::AccessLogsResponse;
use gossip_cdn_schema::site::traffic::TrafficResponse;
use gossip_cdn_schema::status::{JobState, StatusResponse};
use serde_json::{Value, json};

use super::client::Client;
use super::error::{CommandError, Tally};
use super::health;
use super::screen::{Screen, table};
use super::{Connection, Outcome};

/// If two clocks differ by more, warn: they decide which of two concurrent writes is the later one.
const CLOCK_WARN: Duration = Duration::from_secs(5);
/// If they differ by more, everything that is written gets a wrong date.
const CLOCK_FAIL: Duration = Duration::from_secs(600);
/// How long a check may take.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Arguments of `doctor`.
#[derive(Debug, Args)]
pub struct DoctorArgs {
    #[command(flatten)]
    connection: Connection,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Verdict {
    Fine,
    Unknown,
    Warning,
    Fault,
}

impl Verdict {
    fn name(self) -> &'static str {
        match self {
            Self::Fine => "fine",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Fault => "fault",
        }
    }
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq)]
struct Finding {
    check: &'static str,
    verdict: Verdict,
    detail: String,
    remedy: Option<String>,
}

impl Finding {
    fn fine(check: &'static str, detail: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Fine,
            detail: detail.into(),
            remedy: None,
        }
    }

    fn unknown(check: &'static str, detail: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Unknown,
            detail: detail.into(),
            remedy: None,
        }
    }

    fn warning(check: &'static str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Warning,
            detail: detail.into(),
            remedy: Some(remedy.into()),
        }
    }

    fn fault(check: &'static str, detail: impl Into<String>, remedy: impl Into<String>) -> Self {
        Self {
            check,
            verdict: Verdict::Fault,
            detail: detail.into(),
            remedy: Some(remedy.into()),
        }
    }

    /// A problem of other nodes. It is a fault if the operator can repair one of them, and
    /// otherwise a warning.
    fn of_others(check: &'static str, any_is_own: bool, detail: String, remedy: &str) -> Self {
        if any_is_own {
            Self::fault(check, detail, remedy)
        } else {
            Self::warning(check, detail, remedy)
        }
    }
}

pub(crate) async fn run(screen: &Screen, arguments: DoctorArgs) -> Outcome {
    let DoctorArgs { connection } = arguments;
    let mut client = connection.admin().await?;
    client.time_limit = TIMEOUT;
    let mut findings = Vec::new();
    let is_reachable = reachable(&client, &mut findings).await;
    if is_reachable && readiness::has_no_network(&client).await {
        findings.push(readiness::check(&client).await);
    } else if is_reachable {
        // This is what an operator wants to know first.
        let health = health::ask(screen, &client).await;
        let stored = health
            .as_ref()
            .ok()
            .and_then(|health| health.storage)
            .unwrap_or_default();
        findings.splice(..0, data::check(health));
        findings.push(readiness::check(&client).await);
        findings.extend(inspect(&client, stored).await);
    }
    let checks = Vec::from_iter(findings.iter().map(as_json));
    screen.show(
        &json!({ "node": client.node.to_string(), "checks": checks }),
        &as_text(&findings),
    )?;
    let mut tally = Tally::default();
    if findings
        .iter()
        .any(|finding| finding.verdict == Verdict::Fault)
    {
        tally.add(CommandError::Failed(String::new()));
    }
    Ok(tally)
}

/// The checks that need a key on a locked node.
async fn inspect(client: &Client, stored: Storage) -> Vec<Finding> {
    let status: StatusResponse = match client.json("/-/status").await {
        Ok(status) => status,
        Err(CommandError::Denied(why)) => {
            return vec![Finding::fault(
                "access",
                why,
                "the remaining checks need a key with the read right on all buckets",
            )];
        }
        Err(error) => {
            return vec![Finding::fault(
                "version",
                error.to_string(),
                "check that --node is the base URL of a Gossip CDN node",
            )];
        }
    };
    let placement: Option<PlacementResponse> = client.json("/-/placement").await.ok();
    let placement = placement.as_ref();
    let mut findings = vec![
        version(&status),
        storage::disk(status.disk.as_ref()),
        storage::damage(&status.damage),
        storage::copies(placement),
    ];
    findings.extend(
        status
            .disks
            .0
            .iter()
            .map(|(path, disk)| storage::further_disk(path, disk)),
    );
    findings.extend(storage::damaged_records(&status));
    findings.extend(storage::dropped_objects(&status));
    findings.extend(storage::corrected_bits(&status.damage));
    findings.extend(storage::rebuilt_indexes(&status.damage));
    findings.extend(placement.and_then(|placement| data::code(placement, stored)));
    findings.extend(
        placement
            .and_then(|placement| placement.object_store.as_ref())
            .map(storage::object_store),
    );
    match inspect_network(client, &status, placement).await {
        Ok(found) => findings.extend(found),
        Err(error) => findings.push(Finding::fault(
            "members",
            error.to_string(),
            "see the other checks and the node's log",
        )),
    }
    findings.extend(webhooks::check(client).await);
    findings.extend(unfinished_imports(client).await);
    findings.extend(origins::check(&status.cache));
    findings.extend(dns::check(client).await);
    findings.extend(refused_hosts(client).await);
    findings.extend(access_logs(client).await);
    findings.extend(
        status
            .bootstraps
            .iter()
            .map(|(address, registered)| bootstrap(address, *registered)),
    );
    findings.extend(
        [exposed, plain_keys, certificate, failed_jobs]
            .into_iter()
            .filter_map(|check| check(&status)),
    );
    findings
}

/// The checks that concern the other nodes.
async fn inspect_network(
    client: &Client,
    status: &StatusResponse,
    placement: Option<&PlacementResponse>,
) -> Result<Vec<Finding>, CommandError> {
    let known: Members = client.json("/-/members").await?;
    let map: Map = client.json("/-/network").await?;
    let mut findings = Vec::from_iter(versions::check(status, &map));
    if let Some(finding) = members::exclusion(&status.standing, &known, status.blobs != 0)
        .or_else(|| reachability::without_relay(&known))
    {
        // To such a node the voters seem to be lost, and the advice to recover or to create a
        // history would do harm.
        findings.push(finding);
        return Ok(findings);
    }
    findings.extend(members::check(&status.standing, &known));
    findings.extend(placement.and_then(|placement| storage::full_members(placement, &known)));
    findings.extend(origins::empty_shields(&status.cache, &known));
    findings.extend(clocks::check(&status.time, &known));
    findings.extend(reachability::check(status, &known));
    findings.extend(readiness::of_members(&known, &map));
    if !versions::has_incompatible_voter(status) {
        findings.push(consensus::history(
            status,
            &known,
            readiness::misses_majority(client, &known).await,
        ));
    }
    findings.extend(consensus::two_voters(&status.epoch, &known));
    Ok(findings)
}

fn as_json(finding: &Finding) -> Value {
    json!({ "check": finding.check, "verdict": finding.verdict.name(), "detail": finding.detail, "remedy": finding.remedy })
}

fn as_text(findings: &[Finding]) -> String {
    let mut rows = Vec::new();
    for finding in findings {
        rows.push(vec![
            finding.verdict.name().into(),
            finding.check.into(),
            finding.detail.clone(),
        ]);
        for (at, line) in finding
            .remedy
            .iter()
            .flat_map(|remedy| remedy.lines())
            .enumerate()
        {
            rows.push(vec![
                String::new(),
                String::new(),
                format!("{} {line}", if at == 0 { "->" } else { "  " }),
            ]);
        }
    }
    table(&rows)
}

/// Whether the node answers at all. Its answer also tells its clock.
async fn reachable(client: &Client, findings: &mut Vec<Finding>) -> bool {
    let clock = Clock::new();
    match client.answer(client.read("/healthz").send()).await {
        Ok(response) => {
            findings.push(Finding::fine(
                "node",
                format!("{} is reachable", client.node),
            ));
            let date = response
                .headers()
                .get(header::DATE)
                .and_then(|date| httpdate::parse_http_date(date.to_str().ok()?).ok());
            let theirs = date.and_then(|date| date.duration_since(std::time::UNIX_EPOCH).ok());
            let ours = Duration::from_millis(clock.now().wall.0);
            findings.push(theirs.map_or_else(
                || Finding::unknown("clock", "the node sent no Date header"),
                |theirs| compare_clocks(ours, theirs),
            ));
            true
        }
        Err(error) => {
            let remedy = "if the node runs at another address or port, name it with --node or \
                          GOSSIP_CDN_NODE, and check for a firewall. Otherwise start it \
                          (`systemctl start gossip-cdn-node`, or `gossip-cdn node`); if it exits, \
                          its log says why";
            findings.push(Finding::fault("node", error.to_string(), remedy));
            false
        }
    }
}

/// Warns about an open node that other machines can reach.
fn exposed(status: &StatusResponse) -> Option<Finding> {
    let detail = "the node is open and accepts connections from other machines, so anyone who can \
                  reach it can read, write and delete";
    let remedy = "listen on 127.0.0.1 only, or start a locked node with a new data folder: see \
                  docs/access.md";
    status
        .exposed
        .then(|| Finding::warning("access", detail, remedy))
}

/// Warns if clients cannot use HTTPS under one of the node's names.
fn certificate(status: &StatusResponse) -> Option<Finding> {
    let detail = "a certificate is missing or has expired, so HTTPS fails under its name";
    let remedy = "wait a minute if the name is new; otherwise the node's log says why. If you use \
                  --tls-cert, renew that file";
    status
        .lacks_certificate
        .then(|| Finding::warning("https", detail, remedy))
}

/// Reports the background jobs that have crashed.
fn failed_jobs(status: &StatusResponse) -> Option<Finding> {
    let failed = Vec::from_iter(
        status
            .jobs
            .iter()
            .filter(|(_, state)| **state == JobState::Failed)
            .map(|(name, _)| name.as_str()),
    );
    let detail = format!("these background jobs have crashed: {}", failed.join(", "));
    (!failed.is_empty()).then(|| {
        Finding::fault(
            "jobs",
            detail,
            "restart the node, and report the error in its log as a bug",
        )
    })
}

async fn access_logs(client: &Client) -> Option<Finding> {
    let AccessLogsResponse { access_logs } = client.json("/-/access-logs").await.ok()?;
    access_logs.first_key_value()?;
    let TrafficResponse {
        dropped_log_lines,
        log_errors,
        ..
    } = client.json("/-/traffic").await.ok()?;
    let dropped = (dropped_log_lines > 0)
        .then(|| format!("the access logs of the last hour lack {dropped_log_lines} lines"));
    let detail = log_errors.into_iter().next().or(dropped)?;
    Some(Finding::warning(
        "logs",
        detail,
        "check the buckets in `gossip-cdn access-log ls`, and their quotas",
    ))
}

/// A node that was cut off when the first site was created reports its clients' names only
/// afterwards.
async fn refused_hosts(client: &Client) -> Option<Finding> {
    let HostsResponse {
        used, restricted, ..
    } = client.json("/-/hosts").await.ok()?;
    if !restricted || used.is_empty() {
        return None;
    }
    let detail = format!(
        "clients with a key have used these names, which are now refused: {}",
        Vec::from_iter(used.into_keys()).join(", ")
    );
    Some(Finding::warning(
        "hosts",
        detail,
        "declare them with `gossip-cdn host add`, or give them up with `gossip-cdn host rm`",
    ))
}

async fn unfinished_imports(client: &Client) -> Option<Finding> {
    let ImportsResponse { imports, .. } = client.json("/-/imports?stale").await.ok()?;
    let running = Vec::from_iter(
        imports
            .iter()
            .filter(|(_, state)| state.is_running)
            .map(|(name, state)| format!("{name} from {}", state.source)),
    );
    let detail = format!(
        "nothing expires and no events are sent until these imports end: {}",
        running.join(", ")
    );
    (!running.is_empty()).then(|| {
        Finding::warning(
            "imports",
            detail,
            "finish them with `gossip-cdn import URL`, or end them with --abandon",
        )
    })
}

/// Warns if secrets have crossed a network unencrypted.
fn plain_keys(status: &StatusResponse) -> Option<Finding> {
    let detail = format!(
        "access keys were sent over plain HTTP, where others can read them (requests: {})",
        status.plain_keys
    );
    let remedy =
        "give the node a certificate, or put it behind a TLS proxy, and have clients use https://";
    (status.plain_keys > 0).then(|| Finding::warning("access", detail, remedy))
}

/// Compares two clocks, both as time since 1970. A date in a header has whole seconds.
fn compare_clocks(ours: Duration, theirs: Duration) -> Finding {
    let apart = ours.abs_diff(theirs).saturating_sub(Duration::from_secs(1));
    let detail = match apart.as_secs() == 0 {
        true => "the clocks of the node and this machine agree".to_owned(),
        false => format!(
            "the node's clock is {} s {} this machine's",
            apart.as_secs(),
            if theirs > ours { "ahead of" } else { "behind" }
        ),
    };
    let remedy = "synchronise both clocks, for example with NTP: timestamps decide which of two \
                  concurrent writes wins";
    if apart > CLOCK_FAIL {
        Finding::fault("clock", detail, remedy)
    } else if apart > CLOCK_WARN {
        Finding::warning("clock", detail, remedy)
    } else {
        Finding::fine("clock", detail)
    }
}

fn version(status: &StatusResponse) -> Finding {
    let ours = env!("CARGO_PKG_VERSION");
    if status.version == ours {
        return Finding::fine(
            "version",
            format!("the node and this client both have version {ours}"),
        );
    }
    let detail = format!(
        "the node has version {}, but this client has version {ours}",
        status.version
    );
    Finding::warning(
        "version",
        detail,
        "upgrade the older one: some features do not work across versions",
    )
}

/// Whether the node is registered at one of its bootstrap nodes.
fn bootstrap(address: &str, registered: Option<bool>) -> Finding {
    match registered {
        Some(true) => Finding::fine("bootstrap", format!("the node is registered at {address}")),
        // Known members work without it, so this is no error of the node.
        Some(false) => Finding::warning(
            "bootstrap",
            format!("the node could not register at {address}; it will retry within a minute"),
            "new nodes need the bootstrap node to join: run `gossip-cdn bootstrap` at that \
             address with the same release and --cluster, or correct --bootstrap",
        ),
        None => Finding::unknown(
            "bootstrap",
            format!("the node has not registered at {address} yet"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_schema::status::{RefusalReason, Standing};

    use super::*;

    #[test]
    fn clocks_apart_are_judged() {
        let at = Duration::from_secs;
        let verdict = |ours, theirs| compare_clocks(at(ours), at(theirs)).verdict;
        assert_eq!(verdict(1000, 1000), Verdict::Fine);
        assert_eq!(verdict(1000, 995), Verdict::Fine);
        assert_eq!(
            [verdict(1000, 1010), verdict(1010, 1000)],
            [Verdict::Warning; 2]
        );
        assert_eq!(
            [verdict(1000, 1700), verdict(1700, 1000)],
            [Verdict::Fault; 2]
        );
        assert!(compare_clocks(at(1010), at(1000)).detail.contains("behind"));
        assert!(
            compare_clocks(Duration::from_millis(1_001_900), at(1000))
                .detail
                .contains("agree"),
            "a date has whole seconds"
        );
    }

    #[test]
    fn an_exposed_node_and_unencrypted_keys_are_warnings() {
        let verdicts = |status| {
            [exposed(&status), plain_keys(&status)]
                .map(|found| found.map(|finding| finding.verdict))
        };
        assert_eq!(
            verdicts(StatusResponse {
                exposed: true,
                ..Default::default()
            }),
            [Some(Verdict::Warning), None]
        );
        assert_eq!(
            verdicts(StatusResponse {
                plain_keys: 2,
                ..Default::default()
            }),
            [None, Some(Verdict::Warning)]
        );
    }

    #[test]
    fn only_a_job_that_has_crashed_is_a_fault() {
        let verdict = |state| {
            failed_jobs(&StatusResponse {
                jobs: [("scrub".into(), state)].into(),
                ..Default::default()
            })
            .map(|found| found.verdict)
        };
        assert_eq!(
            [JobState::Running, JobState::Finished, JobState::Failed].map(verdict),
            [None, None, Some(Verdict::Fault)]
        );
    }

    #[test]
    fn a_bootstrap_node_is_judged_by_what_the_node_says() {
        let verdict = |registered| bootstrap("http://b", registered).verdict;
        assert_eq!(
            [Some(true), Some(false), None].map(verdict),
            [Verdict::Fine, Verdict::Warning, Verdict::Unknown]
        );
    }

    #[test]
    fn every_fault_has_a_remedy() {
        let mut findings = vec![version(&StatusResponse {
            version: "0.0.0".into(),
            ..Default::default()
        })];
        let refused = Some(RefusalReason("it was expelled".into()));
        findings.extend(members::exclusion(
            &Standing {
                refused,
                ..Standing::default()
            },
            &Members::default(),
            true,
        ));
        for finding in &findings {
            assert!(finding.remedy.is_some(), "{finding:?}");
        }
        let text = as_text(&findings);
        assert_eq!(text.matches("-> ").count(), findings.len());
    }
}
