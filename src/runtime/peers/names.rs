//! The names of the members, for text that people read: the log, and the explanation of a conflict.
//!
//! A name is a field of a node's status, and is not gossiped. So a node asks each member for its
//! status after they have first been in contact, and again after that member has restarted.
//!
//! 1. Only members that this node has heard from are asked, so a forged address gets no request.
//! 2. A member is asked at most `ATTEMPTS` times in each incarnation, so an idle network sends
//!    nothing for names.
//! 3. A name decides nothing. Any member can choose any name.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use gossip_cdn_protocol::io::MemberView;
use gossip_cdn_protocol::{Member, MemberState, NodeId};
use parking_lot::RwLock;

use super::Peers;
use super::reports::report_of;

/// How often a member is asked for its name. A newcomer is refused until the member has admitted
/// it.
const ATTEMPTS: u8 = 3;
/// Most members that are asked at once.
const AT_ONCE: usize = 16;
/// How long a member may take to answer.
const TIMEOUT: Duration = Duration::from_secs(2);

/// What this node knows of the names of its members, including its own.
#[derive(Debug, Default)]
pub struct Names(RwLock<BTreeMap<NodeId, Entry>>);

#[derive(Debug, Default)]
struct Entry {
    name: Option<String>,
    /// The member's base URL.
    address: String,
    incarnation: u64,
    /// How often the member may still be asked in that incarnation.
    attempts_left: u8,
}

impl Entry {
    /// Takes over the present address and incarnation of `member`. A new incarnation may be a
    /// restart under another name, so it gets new attempts.
    fn update(&mut self, member: &Member) {
        self.address.clone_from(&member.address);
        if self.incarnation != member.incarnation {
            self.incarnation = member.incarnation;
            self.attempts_left = ATTEMPTS;
        }
    }
}

impl Names {
    /// Returns what to call a node in text for people: its name if that is known and unique, and
    /// otherwise its address. A node that is not a member is called by its id.
    pub fn label(&self, id: NodeId) -> String {
        let entries = self.0.read();
        let Some(entry) = entries.get(&id) else {
            return id.to_string();
        };
        let members_with_that_name = entries
            .values()
            .filter(|other| other.name == entry.name)
            .count();
        match &entry.name {
            Some(name) if members_with_that_name == 1 => name.clone(),
            Some(_) | None => entry.address.clone(),
        }
    }

    /// Returns whether the name of a member is known.
    pub(crate) fn knows(&self, id: NodeId) -> bool {
        self.0
            .read()
            .get(&id)
            .is_some_and(|entry| entry.name.is_some())
    }

    /// Asks `members` for their names, where these may be new, and logs the first meeting with
    /// each. `peers` must belong to the calling thread.
    pub async fn learn(
        &self,
        own_id: NodeId,
        own_name: &str,
        peers: &Peers,
        members: &[MemberView],
    ) {
        let members_to_ask = self.begin_round(own_name, members);
        let requests = members_to_ask
            .iter()
            .map(async |member| peers.status(own_id, &member.target(), TIMEOUT).await);
        let statuses = join_all(requests).await;

        for (member, status) in members_to_ask.into_iter().zip(statuses) {
            if let Some(status) = status
                && let Some(report) = report_of(member.id, &status)
                && let Some(name) = report.name
            {
                self.on_answer(member, name);
            }
        }
    }

    /// Updates the entries from the member list, and returns the members to ask for their names
    /// now. Each of them uses up one attempt.
    fn begin_round<'a>(&self, own_name: &str, members: &'a [MemberView]) -> Vec<&'a Member> {
        let mut entries = self.0.write();
        let ids: BTreeSet<NodeId> = members.iter().map(|view| view.member.id).collect();
        entries.retain(|id, _| ids.contains(id));

        let mut members_to_ask = Vec::new();
        for view in members {
            let member = &view.member;
            let entry = entries.entry(member.id).or_insert_with(|| Entry {
                attempts_left: ATTEMPTS,
                ..Entry::default()
            });
            entry.update(member);
            if view.is_self {
                entry.name = Some(own_name.to_owned());
                continue;
            }

            let is_answering = member.state == MemberState::Alive && view.last_heard.is_some();
            if is_answering && entry.attempts_left > 0 && members_to_ask.len() < AT_ONCE {
                entry.attempts_left -= 1;
                members_to_ask.push(member);
            }
        }
        members_to_ask
    }

    /// Stores the name that a member has reported, and stops asking it. Logs the meeting if this is
    /// its first name.
    fn on_answer(&self, member: &Member, name: String) {
        let mut entries = self.0.write();
        let Some(entry) = entries.get_mut(&member.id) else {
            return;
        };
        if entry.name.is_none() {
            tracing::info!(member = %member.id, "met the peer {name} at {}", member.address);
        }
        entry.name = Some(name);
        entry.attempts_left = 0;
    }
}

#[cfg(test)]
mod tests {
    use gossip_cdn_protocol::PublicKey;

    use super::*;

    /// The member with that number. The first is this node.
    fn view(number: u8) -> MemberView {
        let key = [number; 32];
        let address = format!("http://10.0.0.{number}:7701");
        let id = NodeId::from_public_key(&key);
        let member = Member {
            id,
            address,
            incarnation: 1,
            state: MemberState::Alive,
            key: PublicKey(key),
            proof: None,
        };
        MemberView {
            member,
            is_self: number == 1,
            last_heard: Some(Duration::ZERO),
        }
    }

    #[test]
    fn a_node_is_called_by_its_name_unless_that_is_unknown_or_ambiguous() {
        let names = Names::default();
        let members = [1, 2, 3, 4].map(view);
        names.begin_round("laptop", &members);
        names.on_answer(&members[1].member, "attic".into());
        names.on_answer(&members[2].member, "laptop".into());
        let labels = members.each_ref().map(|view| names.label(view.member.id));
        assert_eq!(
            labels,
            [
                "http://10.0.0.1:7701",
                "attic",
                "http://10.0.0.3:7701",
                "http://10.0.0.4:7701"
            ]
        );

        names.begin_round("laptop", &members[..1]);
        assert_eq!(names.label(members[0].member.id), "laptop");
        assert_eq!(
            names.label(members[1].member.id),
            members[1].member.id.to_string()
        );
    }

    #[test]
    fn a_member_is_asked_only_after_contact_and_a_few_times_in_each_incarnation() {
        let names = Names::default();
        let mut members = [
            view(1),
            MemberView {
                last_heard: None,
                ..view(2)
            },
        ];
        let requests = |members: &[MemberView]| {
            (0..10)
                .map(|_| names.begin_round("a", members).len())
                .sum::<usize>()
        };
        assert_eq!(requests(&members), 0);
        members[1] = view(2);
        assert_eq!(requests(&members), usize::from(ATTEMPTS));

        members[1].member.incarnation += 1;
        assert_eq!(names.begin_round("a", &members).len(), 1);
        names.on_answer(&members[1].member, "b".into());
        assert_eq!(requests(&members), 0);
    }
}
