//! Fetches status reports from other nodes on demand, when a client views the network.
//!
//! A report is a summary of a node's `/-/status`. Reports are not gossiped. This keeps the gossip
//! messages of an idle network small, and nodes are polled only while someone is watching.
//!
//! 1. Polling has a rate limit: at most one round starts per `PAUSE`, no matter how many clients
//!    are watching. A round polls at most `AT_ONCE` members, least recently polled first, and times
//!    out after `TIMEOUT`.
//! 2. A report contains only numbers, short identifiers and the paths of failed disks. It is
//!    accepted only from the member that it describes.
//! 3. Reports of nodes that are no longer members are dropped.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::calls::Target;
use gossip_cdn_protocol::io::MemberView;
use gossip_cdn_protocol::model::member::is_node_name;
use gossip_cdn_protocol::model::summary::Root;
use gossip_cdn_protocol::wire::Program;
use gossip_cdn_protocol::{Member, MemberState, NodeId};
use gossip_cdn_schema::map::Report;
use gossip_cdn_schema::status::disks::DisksResponse;
use gossip_cdn_schema::status::readiness::Unreadiness;
use parking_lot::Mutex;
use serde::Deserialize;
use serde::de::IgnoredAny;
use tokio::time::Instant;
use uuid::Uuid;

use super::Peers;

/// How long after a round the next one may begin: half the interval at which a page asks.
const PAUSE: Duration = Duration::from_secs(2);
/// Most members asked in a round: in a network of 200, a page gets a new report of each every half
/// a minute.
const AT_ONCE: usize = 32;
/// How long a round may take.
const TIMEOUT: Duration = Duration::from_secs(1);

/// A member's report, and when it came.
pub type TimedReport = (Report, Instant);

/// The reports of the members.
#[derive(Debug, Default)]
pub struct Reports(Mutex<PollState>);

#[derive(Debug, Default)]
struct PollState {
    /// When the latest round began.
    last_round: Option<Instant>,
    members: BTreeMap<NodeId, PolledMember>,
}

#[derive(Debug, Default)]
struct PolledMember {
    last_polled: Option<Instant>,
    last_report: Option<TimedReport>,
}

impl Reports {
    /// Polls some live members if a round is due, and returns the latest report of each member.
    /// `peers` must belong to the calling thread.
    pub async fn survey(
        &self,
        own_id: NodeId,
        peers: &Peers,
        members: &[MemberView],
    ) -> BTreeMap<NodeId, TimedReport> {
        let requests = self
            .begin_round(members)
            .into_iter()
            .map(async |(id, target)| (id, peers.status(own_id, &target, TIMEOUT).await));
        for (id, status) in join_all(requests).await {
            if let Some(status) = status
                && let Some(report) = report_of(id, &status)
            {
                let mut state = self.0.lock();
                state.members.entry(id).or_default().last_report = Some((report, Instant::now()));
            }
        }

        let state = self.0.lock();
        state
            .members
            .iter()
            .filter_map(|(id, member)| Some((*id, member.last_report.clone()?)))
            .collect()
    }

    /// Begins a round of polling, and returns the members to poll with their addresses. Returns
    /// none if the last round began less than [`PAUSE`] ago.
    fn begin_round(&self, members: &[MemberView]) -> Vec<(NodeId, Target)> {
        let now = Instant::now();
        let mut state = self.0.lock();
        // Forget the nodes that are no longer members.
        state
            .members
            .retain(|id, _| members.iter().any(|view| view.member.id == *id));

        if let Some(last_round) = state.last_round
            && now.duration_since(last_round) < PAUSE
        {
            return Vec::new();
        }
        state.last_round = Some(now);

        // Members that were never polled come first, and then the least recently polled.
        let mut candidates: Vec<&Member> = members
            .iter()
            .filter(|view| !view.is_self && view.member.state == MemberState::Alive)
            .map(|view| &view.member)
            .collect();
        candidates.sort_by_key(|member| state.members.get(&member.id)?.last_polled);

        let mut targets = Vec::new();
        for member in candidates.into_iter().take(AT_ONCE) {
            state.members.entry(member.id).or_default().last_polled = Some(now);
            targets.push((member.id, member.target()));
        }
        targets
    }
}

/// The fields of a node's `/-/status` from which its report is made.
#[derive(Deserialize)]
struct Status {
    id: NodeId,
    name: Option<String>,
    #[serde(flatten)]
    program: Program,
    protocol: Option<u32>,
    block_bytes: u64,
    root: Root,
    wanted: u64,
    history: HistoryStatus,
    epoch: EpochStatus,
    unready: Option<Unreadiness>,
    unwritable: Option<Unreadiness>,
    disk: Option<IgnoredAny>,
    #[serde(default)]
    disks: DisksResponse,
    #[serde(default)]
    searching_disks: bool,
}

#[derive(Deserialize)]
struct HistoryStatus {
    messages: u64,
}

#[derive(Deserialize)]
struct EpochStatus {
    history: Option<Uuid>,
}

/// Extracts the report from the JSON status of the node `id`. Returns `None` if the status is
/// malformed, describes another node, or has a version that is not safe to show.
pub(super) fn report_of(id: NodeId, json: &[u8]) -> Option<Report> {
    let status: Status = serde_json::from_slice(json).ok()?;
    if status.id != id || !status.program.is_plain() {
        return None;
    }
    let mut failed_disks = status.disks.failed(status.disk.is_some());
    failed_disks.retain(|path, _| !path.contains(char::is_control));
    Some(Report {
        name: status.name.filter(|name| is_node_name(name)),
        version: Some(status.program.version),
        protocol: status.protocol,
        blobs: Some(status.program.blobs),
        records: Some(status.root.count),
        block_bytes: Some(status.block_bytes),
        wanted: Some(status.wanted),
        messages: Some(status.history.messages),
        history: status.epoch.history,
        root: Some(status.root.to_string()),
        unready: status.unready,
        unwritable: status.unwritable,
        failed_disks,
        searching_disks: Some(status.searching_disks),
        reported: None,
    })
}

#[cfg(test)]
mod tests {
    use actix_web::{App, HttpResponse, web};
    use gossip_cdn_protocol::PublicKey;

    use super::super::tests::{own, serve, served};
    use super::*;

    fn view(number: u8, address: &str) -> MemberView {
        let key = [number; 32];
        let id = NodeId::from_public_key(&key);
        let member = Member {
            id,
            address: address.to_owned(),
            incarnation: 1,
            state: MemberState::Alive,
            key: PublicKey(key),
            proof: None,
        };
        MemberView {
            member,
            is_self: number == 0,
            last_heard: None,
        }
    }

    fn status(id: NodeId) -> serde_json::Value {
        serde_json::json!({
            "id": id,
            "version": "1.2.3",
            "blobs": 7,
            "records": 9,
            "block_bytes": 4096,
            "wanted": 2,
            "root": Root { sum: 5, count: 9 },
            "history": { "messages": 3, "slot": 1 },
            "epoch": { "history": Uuid::from_u128(1), "number": 1 },
            "counters": { "x": 1 },
        })
    }

    fn parsed(id: NodeId, change: impl FnOnce(&mut serde_json::Value)) -> Option<Report> {
        let mut status = status(id);
        change(&mut status);
        report_of(id, status.to_string().as_bytes())
    }

    #[test]
    fn only_what_names_the_member_and_is_plain_is_passed_on() {
        let id = NodeId::from_public_key(&[1; 32]);
        let other = NodeId::from_public_key(&[2; 32]);
        let report = parsed(id, |_| ()).unwrap();
        assert_eq!(
            (report.version.as_deref(), report.blobs, report.records),
            (Some("1.2.3"), Some(7), Some(9))
        );
        assert_eq!(
            (report.block_bytes, report.wanted, report.messages),
            (Some(4096), Some(2), Some(3))
        );
        assert_eq!(
            (report.root, report.history),
            (
                Some(Root { sum: 5, count: 9 }.to_string()),
                Some(Uuid::from_u128(1))
            )
        );
        assert_eq!(
            parsed(id, |status| status["id"] = other.to_string().into()),
            None
        );
        for version in ["1.2 <b>", "\u{202e}1", &"1".repeat(33)] {
            assert_eq!(
                parsed(id, |status| status["version"] = version.into()),
                None,
                "{version}"
            );
        }
        assert_eq!(report.name, None, "a node without a name still reports");
        for (name, is_plain) in [
            ("eu-1.example", true),
            ("a b", false),
            ("\u{1b}[2J", false),
            (&"a".repeat(65), false),
        ] {
            assert_eq!(
                parsed(id, |status| status["name"] = name.into())
                    .unwrap()
                    .name
                    .is_some(),
                is_plain,
                "{name}"
            );
        }
        assert_eq!(parsed(id, |status| status["root"] = "secret".into()), None);
        assert!(
            parsed(id, |status| status["epoch"]["history"] =
                serde_json::Value::Null)
            .is_some_and(|report| report.history.is_none())
        );
        assert_eq!(report_of(id, b"<html>another server</html>"), None);
    }

    #[tokio::test(start_paused = true)]
    async fn members_are_asked_in_turns_however_many_look() {
        let reports = Reports::default();
        let mut members: Vec<MemberView> = (0..=100)
            .map(|number| view(number, "http://127.0.0.1:1"))
            .collect();
        let mut asked = BTreeMap::new();
        for _ in 0..4 {
            let due = reports.begin_round(&members);
            assert_eq!(due.len(), AT_ONCE);
            for (id, _) in due {
                *asked.entry(id).or_insert(0) += 1;
            }
            assert_eq!(
                reports.begin_round(&members),
                [],
                "another reader, at the same time"
            );
            tokio::time::advance(PAUSE).await;
        }
        assert_eq!(
            asked.len(),
            100,
            "everybody but the node itself, before anybody a third time"
        );
        assert!(asked.values().all(|times| *times <= 2));
        members.truncate(3);
        members[2].member.state = MemberState::Dead;
        assert_eq!(
            reports.begin_round(&members).len(),
            1,
            "the dead are not asked"
        );
        assert_eq!(
            reports.0.lock().members.len(),
            2,
            "nothing is kept of who is no member any more"
        );
    }

    #[actix_web::test]
    async fn who_does_not_answer_keeps_nobody_waiting_and_what_was_said_before_stays() {
        let id = served();
        let answers = move || {
            let well = web::get().to(move || async move { HttpResponse::Ok().json(status(id)) });
            let never = web::get().to(std::future::pending::<HttpResponse>);
            App::new()
                .route("/-/status", well)
                .route("/never/-/status", never)
        };
        let address = serve(answers);
        let reports = Reports::default();
        let peers = Peers::new(&own(), Default::default());
        let me = view(0, &address).member.id;
        let theirs = |address: &str| {
            let mut view = view(1, address);
            view.member.id = id;
            view
        };
        // Member 2 is not the node that answers at its address.
        let members = [
            view(0, &address),
            theirs(&address),
            view(2, &address),
            view(3, &format!("{address}/never")),
        ];
        let said = reports.survey(me, &peers, &members).await;
        assert_eq!(said.keys().collect::<Vec<_>>(), [&id]);
        let gone = [view(0, &address), theirs("http://127.0.0.1:1")];
        assert_eq!(reports.survey(me, &peers, &gone).await, said);
    }
}
