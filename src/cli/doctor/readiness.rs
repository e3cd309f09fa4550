//! The checks of readiness: whether the node is fit to serve, and whether the other nodes of its
//! owner say that they are.

use gossip_cdn_schema::map::Map;
use gossip_cdn_schema::members::{MemberResponse, MemberStatus, Members};
use gossip_cdn_schema::status::readiness::{ReadinessProblem, Unreadiness};

use super::Finding;
use super::storage::{CHECK_DISK, FREE_DISK};
use crate::client::{Client, collect, explain};
use crate::error::CommandError;
use crate::screen::printable;

const CHECK: &str = "ready";

/// Why the check at that path fails, if it does: the state, and the node's explanation.
async fn ask(client: &Client, path: &str) -> Result<Option<(Unreadiness, String)>, CommandError> {
    let response = client.answer(client.read(path).send()).await?;
    let status = response.status();
    let body = collect(response).await?;
    let state = client
        .parse::<ReadinessProblem>(&body)
        .map_or(Unreadiness::Other, |problem| problem.state());
    Ok((!status.is_success()).then(|| (state, explain(status, &body))))
}

pub(super) async fn check(client: &Client) -> Finding {
    use Unreadiness as U;
    let (state, detail) = match ask(client, "/readyz").await {
        Ok(None) => return Finding::fine(CHECK, "the node is ready"),
        Ok(Some(obstacle)) => obstacle,
        Err(error) => (U::Other, error.to_string()),
    };
    match state {
        U::WaitingForPeers => Finding::fault(
            CHECK,
            detail,
            "start the other nodes, and give all the same secret and the same --peers",
        ),
        U::SecondNetwork => Finding::fault(
            CHECK,
            detail,
            "see \"If a node without peers loses its disk\" in docs/failures.md",
        ),
        U::CatchingUp | U::TakingOver => {
            Finding::warning(CHECK, detail, "wait: the node becomes ready by itself")
        }
        U::Draining => Finding::warning(
            CHECK,
            detail,
            "stop the node when `gossip-cdn member drain` says that it can be shut down",
        ),
        U::Stopping => Finding::fault(
            CHECK,
            detail,
            "wait until the node has stopped, and start it again",
        ),
        U::Restored => {
            let remedy = "wait a minute if the other voters are running, and start them \
                          otherwise. If half of them or more are lost or were restored too, run \
                          `gossip-cdn data recover --yes` at one node";
            Finding::fault(CHECK, detail, remedy)
        }
        U::SetupPending => Finding::fault(
            CHECK,
            detail,
            "start a majority of the nodes, and check the file with `gossip-cdn apply --dry-run`",
        ),
        U::BehindFullDisk => Finding::fault(CHECK, detail, FREE_DISK),
        U::DiskHangs | U::StoreFailed => {
            let remedy = format!(
                "{CHECK_DISK}, full or read-only. The node recovers by itself when the disk works \
                 again; otherwise see \"If a machine is broken\" in docs/failures.md"
            );
            Finding::fault(CHECK, detail, remedy)
        }
        U::NotAdmittedYet
        | U::Refused
        | U::Unreachable
        | U::LinksStalled
        | U::WrongClock
        | U::NoMajority
        | U::Other => Finding::fault(CHECK, detail, "see the other checks and the node's log"),
    }
}

/// Whether the node serves no network at all, so that it cannot answer the other checks.
pub(super) async fn has_no_network(client: &Client) -> bool {
    matches!(
        ask(client, "/readyz").await,
        Ok(Some((
            Unreadiness::WaitingForPeers | Unreadiness::SecondNetwork,
            _
        )))
    )
}

/// Whether the node calls a majority of the voters in vain. It is asked only if it suspects a
/// member.
pub(super) async fn misses_majority(client: &Client, known: &Members) -> bool {
    known
        .members
        .iter()
        .any(|member| member.state == MemberStatus::Suspect)
        && matches!(
            ask(client, "/readyz?strong").await,
            Ok(Some((Unreadiness::NoMajority, _)))
        )
}

/// The other nodes that answer, but will not become ready without help. `map` is the response of
/// `/-/network`. The nodes of other owners are left out, because the operator can neither trust nor
/// repair them.
pub(super) fn of_members<'a>(
    known: &'a Members,
    map: &'a Map,
) -> impl Iterator<Item = Finding> + 'a {
    use Unreadiness as U;
    let judge = |member: &MemberResponse| {
        let why = match map.node(&member.id)?.report.unready? {
            U::StoreFailed => "its store cannot be written",
            U::DiskHangs => "its disk hangs",
            U::BehindFullDisk => "its disk is too full to apply new writes",
            U::LinksStalled => "its links drop large packets",
            U::WrongClock => "its clock is wrong",
            U::SetupPending => "it has not applied its setup file",
            U::Refused => "other members refuse it",
            U::TakingOver | U::WaitingForPeers | U::SecondNetwork => return None,
            U::CatchingUp
            | U::NotAdmittedYet
            | U::Unreachable
            | U::Restored
            | U::Draining
            | U::Stopping
            | U::NoMajority
            | U::Other => {
                return None;
            }
        };
        let id = &member.id;
        let address = printable(&member.address);
        let remedy = format!("run `gossip-cdn doctor --node {address}`");
        Some(Finding::fault(
            "members",
            format!("the node {id} at {address} is not ready: {why}"),
            remedy,
        ))
    };
    known
        .members
        .iter()
        .filter(|member| {
            !member.is_self && member.state == MemberStatus::Alive && known.is_own(member)
        })
        .filter_map(judge)
}
