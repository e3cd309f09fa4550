//! The checks of readiness: whether the node is fit to serve, and whether the other nodes of its
//! owner say that they are.

use gossip_cdn_client::Error;
use gossip_cdn_client::client::printable;
use gossip_cdn_client::client::{Client, collect, explain};
use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::{MemberStatus, Members};
use gossip_cdn_schema::status::readiness::{ReadinessProblem, Unreadiness};

use super::Finding;
use super::storage::{CHECK_DISK, FREE_DISK};

const CHECK: &str = "ready";

/// Why a node is not ready.
struct NotReady {
    state: Unreadiness,
    explanation: String,
}

/// Requests the readiness endpoint at `path`. Returns `None` if the node is ready.
async fn probe(client: &Client, path: &str) -> Result<Option<NotReady>, Error> {
    let response = client.answer(client.read(path).send()).await?;
    let status = response.status();
    let body = collect(response).await?;
    if status.is_success() {
        return Ok(None);
    }
    let state = match client.parse::<ReadinessProblem>(&body) {
        Ok(problem) => problem.state(),
        Err(_) => Unreadiness::Other,
    };
    let explanation = explain(status, &body);
    Ok(Some(NotReady { state, explanation }))
}

/// Checks that the node is ready, and otherwise suggests the remedy for its state.
pub(super) async fn check(client: &Client) -> Finding {
    let (state, detail) = match probe(client, "/readyz").await {
        Ok(None) => return Finding::fine(CHECK, "the node is ready"),
        Ok(Some(not_ready)) => (not_ready.state, not_ready.explanation),
        Err(error) => (Unreadiness::Other, error.to_string()),
    };
    match state {
        Unreadiness::WaitingForPeers => Finding::fault(
            CHECK,
            detail,
            "start the other nodes, and give all the same secret and the same --peers",
        ),
        Unreadiness::SecondNetwork => Finding::fault(
            CHECK,
            detail,
            "see \"If a node without peers loses its disk\" in docs/failures.md",
        ),
        Unreadiness::CatchingUp | Unreadiness::TakingOver => {
            Finding::warning(CHECK, detail, "wait: the node becomes ready by itself")
        }
        Unreadiness::Draining => Finding::warning(
            CHECK,
            detail,
            "stop the node when `gossip-cdn member drain` says that it can be shut down",
        ),
        Unreadiness::Stopping => Finding::fault(
            CHECK,
            detail,
            "wait until the node has stopped, and start it again",
        ),
        Unreadiness::Restored => {
            let remedy = "wait a minute if the other voters are running, and start them \
                          otherwise. If half of them or more are lost or were restored too, run \
                          `gossip-cdn data recover --yes` at one node. To only read old files, \
                          use --stale and do not recover: your live nodes would follow this one";
            Finding::fault(CHECK, detail, remedy)
        }
        Unreadiness::SetupPending => Finding::fault(
            CHECK,
            detail,
            "start a majority of the nodes, and check the file with `gossip-cdn apply --dry-run`",
        ),
        Unreadiness::BehindFullDisk => Finding::fault(CHECK, detail, FREE_DISK),
        Unreadiness::DiskHangs | Unreadiness::StoreFailed => {
            let remedy = format!(
                "{CHECK_DISK}, full or read-only. The node recovers by itself when the disk works \
                 again; otherwise see \"If a machine is broken\" in docs/failures.md"
            );
            Finding::fault(CHECK, detail, remedy)
        }
        Unreadiness::NotAdmittedYet
        | Unreadiness::Refused
        | Unreadiness::Unreachable
        | Unreadiness::LinksStalled
        | Unreadiness::WrongClock
        | Unreadiness::NoMajority
        | Unreadiness::NoRoom
        | Unreadiness::NoConnections
        | Unreadiness::Other => {
            Finding::fault(CHECK, detail, "see the other checks and the node's log")
        }
    }
}

/// Returns whether the node serves no network at all, so that it cannot answer the other checks.
pub(super) async fn has_no_network(client: &Client) -> bool {
    let Ok(Some(not_ready)) = probe(client, "/readyz").await else {
        return false;
    };
    matches!(
        not_ready.state,
        Unreadiness::WaitingForPeers | Unreadiness::SecondNetwork
    )
}

/// Returns whether the node fails to reach a majority of the voters right now. The node is asked to
/// try that only if it suspects some member.
pub(super) async fn misses_majority(client: &Client, known: &Members) -> bool {
    let has_suspect = known
        .members
        .iter()
        .any(|member| member.state == MemberStatus::Suspect);
    if !has_suspect {
        return false;
    }
    let Ok(Some(not_ready)) = probe(client, "/readyz?strong").await else {
        return false;
    };
    not_ready.state == Unreadiness::NoMajority
}

/// Reports the other nodes that answer, but will not become ready without help. `map` is the
/// response of `/-/network`.
pub(super) fn check_members(known: &Members, map: &Map) -> Vec<Finding> {
    let mut findings = Vec::new();
    for member in &known.members {
        // The operator can neither trust nor repair the nodes of other owners.
        if member.is_self || member.state != MemberStatus::Alive || !known.is_own(member) {
            continue;
        }
        if let Some(node) = map.node(&member.id)
            && let Some(state) = node.report.unready.or(node.report.unwritable)
            && let Some(problem) = describe_lasting_problem(state)
        {
            let id = &member.id;
            let address = printable(&member.address);
            let detail = format!("the node {id} at {address} is not ready: {problem}");
            let remedy = format!("run `gossip-cdn doctor --node {address}`");
            findings.push(Finding::fault("members", detail, remedy));
        }
    }
    findings
}

/// Describes why another node is not ready, if that node needs the operator's help. Returns `None`
/// for all other states.
fn describe_lasting_problem(state: Unreadiness) -> Option<&'static str> {
    match state {
        Unreadiness::StoreFailed => Some("its store cannot be written"),
        Unreadiness::DiskHangs => Some("its disk hangs"),
        Unreadiness::BehindFullDisk => Some("its disk is too full to apply new writes"),
        Unreadiness::LinksStalled => Some("its links drop large packets"),
        Unreadiness::WrongClock => Some("its clock is wrong"),
        Unreadiness::SetupPending => Some("it has not applied its setup file"),
        Unreadiness::NoRoom => Some("none of its disks takes uploads"),
        Unreadiness::NoConnections => Some("it cannot open connections to the other members"),
        Unreadiness::Refused => Some("other members refuse it"),
        Unreadiness::TakingOver
        | Unreadiness::WaitingForPeers
        | Unreadiness::SecondNetwork
        | Unreadiness::CatchingUp
        | Unreadiness::NotAdmittedYet
        | Unreadiness::Unreachable
        | Unreadiness::Restored
        | Unreadiness::Draining
        | Unreadiness::Stopping
        | Unreadiness::NoMajority
        | Unreadiness::Other => None,
    }
}
