//! Diagnoses a node through its HTTP API, and suggests fixes. The `doctor` command runs these
//! checks from outside, and a node runs them on itself for the console (proposal 0098).
//!
//! 1. Every check that finds a problem suggests a remedy.
//! 2. A check that cannot get the information it needs reports unknown, which is neither a pass nor
//!    a failure.
//! 3. The checks only read, and see no more than the key of their client may.

pub mod buckets;
mod clocks;
mod consensus;
pub mod copies;
mod data;
mod disks;
mod dns;
mod encryption;
mod members;
pub mod names;
mod networks;
mod origins;
mod reachability;
mod readiness;
mod secret;
mod sites;
mod storage;
mod uploads;
mod versions;
mod webhooks;

use std::time::Duration;

use awc::ClientResponse;
use awc::http::header;
use gossip_cdn_client::client::printable;
use gossip_cdn_client::{Client, Error};
use gossip_cdn_platform::clock::Clock;
use gossip_cdn_schema::buckets::import::ImportsResponse;
use gossip_cdn_schema::health::Storage;
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::placement::PlacementResponse;
use gossip_cdn_schema::site::admin::HostsResponse;
use gossip_cdn_schema::site::requests::AccessLogsResponse;
use gossip_cdn_schema::site::traffic::TrafficResponse;
use gossip_cdn_schema::size::Rounded;
use gossip_cdn_schema::status::{JobState, StatusResponse};
use serde::Serialize;
use utoipa::ToSchema;

/// The difference between two clocks that causes a warning. Clocks decide which of two concurrent
/// writes is the later one.
const CLOCK_WARN: Duration = Duration::from_secs(5);
/// The difference between two clocks that is a fault, because every write gets a wrong date.
const CLOCK_FAIL: Duration = Duration::from_secs(600);
/// How long a check may take.
const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a node waits for its own count of copies. Proxies give up on a request after a minute.
const NODE_WAIT: Duration = Duration::from_secs(15);

/// Who runs the checks.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Observer {
    /// A command, which also compares its machine's clock and its version with the node's.
    Command,
    /// The node itself, while a request waits for the findings.
    Node,
}

/// How a check has ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
#[schema(as = FindingVerdict)]
pub enum Verdict {
    /// Nothing is wrong.
    Fine,
    /// The check could not get the information that it needs.
    Unknown,
    /// Something needs attention.
    Warning,
    /// Something does not work.
    Fault,
}

impl Verdict {
    /// Returns the word for this verdict, as in JSON.
    pub fn name(self) -> &'static str {
        match self {
            Self::Fine => "fine",
            Self::Unknown => "unknown",
            Self::Warning => "warning",
            Self::Fault => "fault",
        }
    }
}

/// The result of a check.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, ToSchema)]
pub struct Finding {
    /// What was checked, such as `data` or `members`. Several findings may have the same.
    pub check: &'static str,
    /// How the check has ended.
    pub verdict: Verdict,
    /// What was found.
    pub detail: String,
    /// What to do, or null. Further lines are commands or DNS records.
    pub remedy: Option<String>,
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

    /// Creates a finding about other nodes. It is a fault if any of them has the same owner as this
    /// node, so that the operator can repair it, and otherwise a warning.
    fn of_others(check: &'static str, any_is_own: bool, detail: String, remedy: &str) -> Self {
        if any_is_own {
            Self::fault(check, detail, remedy)
        } else {
            Self::warning(check, detail, remedy)
        }
    }
}

/// Runs the checks that the node is able to answer, and returns the findings in the order in which
/// they are printed. `note` gets a message for the user if a check takes long.
pub async fn diagnose(client: &Client, observer: Observer, note: &dyn Fn(&str)) -> Vec<Finding> {
    let mut client = client.clone();
    client.time_limit = TIMEOUT;
    let client = &client;

    let mut findings = match check_connection_and_clock(client).await {
        // It is no news that a node reaches itself and agrees with its own clock, so these findings
        // are left out.
        Ok(_) if observer == Observer::Node => Vec::new(),
        Ok(findings) => findings,
        Err(error) if observer == Observer::Node => {
            let remedy = "the node cannot connect to its own port; run `gossip-cdn doctor` instead";
            return vec![Finding::fault("node", error.to_string(), remedy)];
        }
        Err(error) => {
            let remedy = "if the node runs at another address or port, name it with --node or \
                          GOSSIP_CDN_NODE, and check for a firewall. Otherwise start it \
                          (`systemctl start gossip-cdn-node`, or `gossip-cdn node`); if it exits, \
                          its log says why";
            return vec![Finding::fault("node", error.to_string(), remedy)];
        }
    };
    // A node that has not joined a network yet cannot answer the other checks.
    if readiness::has_no_network(client).await {
        findings.push(readiness::check(client).await);
        return findings;
    }

    let max_wait = match observer {
        Observer::Command => copies::MAX_WAIT,
        Observer::Node => NODE_WAIT,
    };
    let health = copies::count_copies(client, max_wait, note).await;
    let stored = match &health {
        Ok(health) => health.storage.unwrap_or_default(),
        Err(_) => Storage::default(),
    };
    if let Some(finding) = data::check(health) {
        // An operator wants to know first whether the data is safe.
        findings.insert(0, finding);
    }
    findings.push(readiness::check(client).await);
    findings.extend(inspect(client, observer, stored).await);
    findings
}

/// Runs the checks that depend on the node's status, which may require an access key. `stored` says
/// how much the whole network stores.
async fn inspect(client: &Client, observer: Observer, stored: Storage) -> Vec<Finding> {
    let status: StatusResponse = match client.json("/-/status").await {
        Ok(status) => status,
        Err(Error::Denied(why)) => {
            let remedy = "the remaining checks need a key with the read right on all buckets";
            return vec![Finding::fault("access", why, remedy)];
        }
        Err(error) => {
            let remedy = "check that --node is the base URL of a Gossip CDN node";
            return vec![Finding::fault("version", error.to_string(), remedy)];
        }
    };
    let placement: Option<PlacementResponse> = client.json("/-/placement").await.ok();

    let mut findings = Vec::new();
    if observer == Observer::Command {
        findings.push(check_version(&status));
    }
    findings.extend(uploads::check(&status));
    findings.extend(inspect_storage(&status, placement.as_ref(), stored));
    match inspect_network(client, &status, placement.as_ref()).await {
        Ok(network_findings) => findings.extend(network_findings),
        Err(error) => {
            let remedy = "see the other checks and the node's log";
            findings.push(Finding::fault("members", error.to_string(), remedy));
        }
    }
    findings.extend(encryption::check(client, &status.standing.keys).await);
    if let Ok(Some(names)) = buckets::list_bucket_names(client, |it| it.public_writes).await {
        findings.push(Finding::warning(
            "buckets",
            format!("everybody may upload or delete in these buckets: {names}"),
            "give each a quota, or end that with `gossip-cdn bucket private BUCKET`",
        ));
    }

    findings.extend(webhooks::check(client).await);
    findings.extend(check_imports(client).await);
    findings.extend(sites::check(client, &status).await);
    findings.extend(check_hosts(client).await);
    findings.extend(check_access_logs(client).await);
    for (address, registered) in &status.bootstraps {
        findings.push(check_bootstrap(address, *registered));
    }
    findings.extend(check_exposure(&status));
    findings.extend(check_root_key(&status));
    findings.extend(check_keys_sent_over_http(&status));
    findings.extend(check_proxies(&status));
    findings.extend(check_jobs(&status));
    findings.push(check_backup(&status, stored));
    findings
}

/// Runs the checks of the node's disks and of what it stores on them.
fn inspect_storage(
    status: &StatusResponse,
    placement: Option<&PlacementResponse>,
    stored: Storage,
) -> Vec<Finding> {
    let mut findings = vec![
        storage::check_free_space(status.disk.as_ref()),
        storage::check_damage(&status.damage),
        storage::check_capacity(status, placement),
    ];
    for (path, disk) in &status.disks.0 {
        findings.push(storage::check_additional_disk(path, disk));
    }
    findings.extend(storage::check_damaged_records(status));
    findings.extend(storage::check_dropped_objects(status));
    findings.extend(storage::check_returned_objects(status));
    findings.extend(storage::check_corrected_bits(&status.damage));
    findings.extend(storage::check_rebuilt_indexes(&status.damage));
    if let Some(placement) = placement {
        findings.extend(data::check_code(placement, stored));
        if let Some(object_store) = &placement.object_store {
            findings.push(storage::check_object_store(object_store));
        }
    }
    findings
}

/// Runs the checks that concern the other nodes.
async fn inspect_network(
    client: &Client,
    status: &StatusResponse,
    placement: Option<&PlacementResponse>,
) -> Result<Vec<Finding>, Error> {
    let known: Members = client.json("/-/members").await?;
    let map: Map = client.json("/-/network").await?;
    let mut findings = Vec::new();
    findings.extend(versions::check(status, &map));
    findings.extend(members::check_copied_folder(status));
    findings.extend(networks::check(&status.history));

    // A node that is excluded or cut off sees the voters as lost. Skip the remaining checks,
    // because their advice to recover or to create a history would do harm.
    let has_files = status.blobs != 0;
    let isolation = members::check_exclusion(&status.standing, &known, has_files)
        .or_else(|| reachability::check_own_relays(&known));
    if let Some(finding) = isolation {
        findings.push(finding);
        return Ok(findings);
    }

    findings.extend(members::check(&status.standing, &known));
    findings.extend(secret::check(client, &status.standing, &known).await);
    findings.extend(disks::check_failed(&known, &map));
    if let Some(placement) = placement {
        findings.extend(disks::check_full(placement, &known, &map));
    }
    findings.extend(origins::check_shields(&status.cache, &known));
    findings.extend(clocks::check(&status.time, &known));
    findings.extend(reachability::check(status, &known));
    findings.extend(readiness::check_members(&known, &map));
    // A voter with an incompatible version also seems to be lost. Skip the check of the history
    // then, because it would advise a recovery.
    if !versions::has_incompatible_voter(status) {
        let misses_majority = readiness::misses_majority(client, &known).await;
        findings.push(consensus::check_history(status, &known, misses_majority));
    }
    findings.extend(consensus::check_two_voters(&status.epoch, &known));
    Ok(findings)
}

/// Formats a number of bytes for people.
fn bytes(count: u64) -> String {
    Rounded(count).to_string()
}

/// Checks that the node answers, and compares the `Date` of its response with this machine's clock.
/// Fails if the node does not answer.
async fn check_connection_and_clock(client: &Client) -> Result<Vec<Finding>, Error> {
    let clock = Clock::new();
    let response = client.answer(client.read("/healthz").send()).await?;
    let local_time = Duration::from_millis(clock.now().wall.0);

    let connection_finding = Finding::fine("node", format!("{} is reachable", client.node));
    let clock_finding = match response_time(&response) {
        Some(node_time) => compare_clocks(local_time, node_time),
        None => Finding::unknown("clock", "the node sent no Date header"),
    };
    Ok(vec![connection_finding, clock_finding])
}

/// Returns the `Date` header of a response as the time since 1970.
fn response_time(response: &ClientResponse) -> Option<Duration> {
    let text = response.headers().get(header::DATE)?.to_str().ok()?;
    let date = httpdate::parse_http_date(text).ok()?;
    date.duration_since(std::time::UNIX_EPOCH).ok()
}

/// Warns if other machines can reach a node that is open, which means that it requires no access
/// keys. Fails if such a node serves public addresses, and its operator has not chosen that.
fn check_exposure(status: &StatusResponse) -> Option<Finding> {
    if status.open_unasked {
        let detail = "the node is open to public addresses, as under release 0.1.0, so anyone on \
                      the Internet who can reach it can read, write, delete and join";
        let remedy = "restart it with --open=local to refuse them, or with --open to keep serving \
                      them, or lock the network: see docs/running.md";
        return Some(Finding::fault("access", detail, remedy));
    }
    if !status.exposed {
        return None;
    }
    let detail = "the node is open and accepts connections from other machines, so anyone who can \
                  reach it can read, write and delete";
    let remedy = "listen on 127.0.0.1 only, or start a locked node with a new data folder: see \
                  docs/access.md";
    Some(Finding::warning("access", detail, remedy))
}

/// Warns if the root key has MinIO's default password.
fn check_root_key(status: &StatusResponse) -> Option<Finding> {
    if !status.well_known_root_key {
        return None;
    }
    let detail = "the root key's secret is minioadmin, which everybody knows, so anyone who can \
                  reach the node can read, write and delete";
    let remedy = "restart the node with another secret in GOSSIP_CDN_ROOT_SECRET or \
                  MINIO_ROOT_PASSWORD";
    Some(Finding::warning("access", detail, remedy))
}

/// Reports the last backup. Warns if it is overdue, or if there is none although the network stores
/// files. A network without files, such as a cache, needs none.
fn check_backup(status: &StatusResponse, stored: Storage) -> Finding {
    let Some(backup) = &status.last_backup else {
        if stored.bytes == 0 {
            return Finding::fine("backup", "none is recorded; `gossip-cdn backup` makes one");
        }
        return Finding::warning(
            "backup",
            "none is recorded, and copies at other nodes do not protect against a mistake",
            "run `gossip-cdn backup DIR` every night, without --local: see docs/backup.md",
        );
    };
    let detail = format!("the last complete backup is from {}", backup.time);
    if !backup.overdue {
        return Finding::fine("backup", detail);
    }
    let remedy = "run `gossip-cdn backup`; if a timer should have done that, its log says why it \
                  has failed";
    Finding::warning(
        "backup",
        format!("{detail}, not from the last two days"),
        remedy,
    )
}

/// Reports the background jobs that have crashed.
fn check_jobs(status: &StatusResponse) -> Option<Finding> {
    let crashed: Vec<&str> = status
        .jobs
        .iter()
        .filter(|(_, state)| **state == JobState::Failed)
        .map(|(name, _)| name.as_str())
        .collect();
    if crashed.is_empty() {
        return None;
    }
    let detail = format!("these background jobs have crashed: {}", crashed.join(", "));
    let remedy = "restart the node, and report the error in its log as a bug";
    Some(Finding::fault("jobs", detail, remedy))
}

/// Warns if access logs are configured, but cannot be written or lack lines.
async fn check_access_logs(client: &Client) -> Option<Finding> {
    let AccessLogsResponse { access_logs } = client.json("/-/access-logs").await.ok()?;
    if access_logs.is_empty() {
        return None;
    }
    let TrafficResponse {
        dropped_log_lines,
        log_errors,
        ..
    } = client.json("/-/traffic").await.ok()?;

    let detail = if let Some(first_error) = log_errors.into_iter().next() {
        first_error
    } else if dropped_log_lines > 0 {
        format!("the access logs of the last hour lack {dropped_log_lines} lines")
    } else {
        return None;
    };
    let remedy = "check the buckets in `gossip-cdn site access-log ls`, their quotas, and the \
                  free space. A log that has used its share of a day needs a larger --max-size";
    Some(Finding::warning("logs", detail, remedy))
}

/// Warns about host names that clients have used for the node's APIs, but that nobody has declared
/// with `host add`. Once a site exists, the node refuses undeclared names (`restricted`).
///
/// Such a name can turn up after the first site was created, if the node at which clients used the
/// name was cut off at that time.
async fn check_hosts(client: &Client) -> Option<Finding> {
    let hosts: HostsResponse = client.json("/-/hosts").await.ok()?;
    if !hosts.restricted || hosts.used.is_empty() {
        return None;
    }
    let names: Vec<String> = hosts.used.into_keys().collect();
    let detail = format!(
        "clients with a key have used these names, which are now refused: {}",
        names.join(", ")
    );
    let remedy =
        "declare them with `gossip-cdn host add`, or give them up with `gossip-cdn host rm`";
    Some(Finding::warning("hosts", detail, remedy))
}

/// Warns about imports that have not ended.
async fn check_imports(client: &Client) -> Option<Finding> {
    let ImportsResponse { imports, .. } = client.json("/-/imports?stale").await.ok()?;
    let running: Vec<String> = imports
        .iter()
        .filter(|(_, state)| state.is_running)
        .map(|(name, state)| format!("{name} from {}", state.source))
        .collect();
    if running.is_empty() {
        return None;
    }
    let detail = format!(
        "nothing expires and no events are sent until these imports end: {}",
        running.join(", ")
    );
    let remedy = "finish them with `gossip-cdn import URL`, or end them with --abandon";
    Some(Finding::warning("imports", detail, remedy))
}

/// Warns if access keys have crossed a network unencrypted.
fn check_keys_sent_over_http(status: &StatusResponse) -> Option<Finding> {
    if status.plain_keys == 0 {
        return None;
    }
    let detail = format!(
        "access keys were sent over plain HTTP, where others can read them (requests: {})",
        status.plain_keys
    );
    let remedy =
        "give the node a certificate, or put it behind a TLS proxy, and have clients use https://";
    Some(Finding::warning("access", detail, remedy))
}

/// Warns if requests arrive through a proxy that the node does not trust to name the client.
fn check_proxies(status: &StatusResponse) -> Option<Finding> {
    if status.untrusted_proxies.is_empty() {
        return None;
    }
    let detail = format!(
        "requests are forwarded by {}, so all those clients have one address in logs, limits and \
         policies",
        printable(&status.untrusted_proxies.join(", "))
    );
    let remedy = "if that is your proxy, restart the node with --trusted-proxy and its address: \
                  see docs/proxies.md";
    Some(Finding::warning("proxy", detail, remedy))
}

/// Compares this machine's clock with the node's. Both are given as the time since 1970.
fn compare_clocks(local_time: Duration, node_time: Duration) -> Finding {
    // The node's time comes from a header with whole seconds, so it may be off by one second.
    let skew = local_time
        .abs_diff(node_time)
        .saturating_sub(Duration::from_secs(1));
    let seconds = skew.as_secs();
    let detail = if seconds == 0 {
        "the clocks of the node and this machine agree".to_owned()
    } else if node_time > local_time {
        format!("the node's clock is {seconds} s ahead of this machine's")
    } else {
        format!("the node's clock is {seconds} s behind this machine's")
    };

    let remedy = "synchronise both clocks, for example with NTP: timestamps decide which of two \
                  concurrent writes wins";
    if skew > CLOCK_FAIL {
        Finding::fault("clock", detail, remedy)
    } else if skew > CLOCK_WARN {
        Finding::warning("clock", detail, remedy)
    } else {
        Finding::fine("clock", detail)
    }
}

/// Reports whether the node and this client have the same version, and warns if not.
fn check_version(status: &StatusResponse) -> Finding {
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

/// Reports whether the node is registered at the bootstrap node at `address`. `registered` is
/// `None` before the first attempt has ended.
fn check_bootstrap(address: &str, registered: Option<bool>) -> Finding {
    match registered {
        Some(true) => Finding::fine("bootstrap", format!("the node is registered at {address}")),
        // Members that know each other need no bootstrap node, so this is only a warning.
        Some(false) => Finding::warning(
            "bootstrap",
            format!("the node could not register at {address}; it will retry within a minute"),
            "new nodes need the bootstrap node to join: run `gossip-cdn bootstrap` at that \
             address with the same release and --cluster, or correct --bootstrap. A demo there \
             refuses nodes with files: use --no-bootstrap",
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
            [check_exposure(&status), check_keys_sent_over_http(&status)]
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
            check_jobs(&StatusResponse {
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
        let verdict = |registered| check_bootstrap("http://b", registered).verdict;
        assert_eq!(
            [Some(true), Some(false), None].map(verdict),
            [Verdict::Fine, Verdict::Warning, Verdict::Unknown]
        );
    }

    #[test]
    fn every_fault_has_a_remedy() {
        let mut findings = vec![check_version(&StatusResponse {
            version: "0.0.0".into(),
            ..Default::default()
        })];
        let refused = Some(RefusalReason("it was expelled".into()));
        findings.extend(members::check_exclusion(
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
    }
}
