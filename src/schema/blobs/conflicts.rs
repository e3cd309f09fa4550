//! Describes the concurrent versions of a blob for people, with names and times instead of ids and
//! timestamps.

use std::collections::BTreeMap;

use gossip_cdn_model::{NodeId, Record, Version};

use crate::time::rfc3339;

/// Explains which rule picked the winner of a record. `label` returns the name of a node.
pub fn explain(record: &Record, label: impl Fn(NodeId) -> String) -> String {
    let (winner, second) = match record.versions() {
        [] => return "The blob was never written.".to_owned(),
        [only] => {
            return format!(
                "Version {} is the only live version: it replaces all other writes that this node \
                 has seen.",
                only.id()
            );
        }
        [winner, second, ..] => (winner, second),
    };
    if winner.writer.is_log() && !second.writer.is_log() {
        return "The ordered write won. A majority of the voters accepted it, so a concurrent \
                write cannot override it."
            .to_owned();
    }
    let winning_node = label(winner.writer);
    let other_node = label(second.writer);
    let time = time_of(winner);
    let decision = if winner.stamp.wall() > second.stamp.wall() {
        format!(
            "the later one wins: {winning_node} wrote at {time}, and {other_node} at {}",
            time_of(second)
        )
    } else if winner.stamp > second.stamp {
        format!(
            "the later one wins: {winning_node} and {other_node} both wrote at {time}, but \
             {winning_node} has the higher logical counter"
        )
    } else {
        format!(
            "the higher node id wins: {winning_node} and {other_node} both wrote at {time}, but \
             {winning_node} has the higher id"
        )
    };
    format!("The writes are concurrent: neither had seen the other. So {decision}.")
}

/// Returns a name for each node in the vector clocks of `record`, by the node's id. `label` returns
/// the name of a node.
pub fn names_in(record: &Record, label: impl Fn(NodeId) -> String) -> BTreeMap<String, String> {
    let mut names = BTreeMap::new();
    for version in record.versions() {
        for (node, _) in version.clock.iter() {
            let name = if node.is_log() {
                "the ordered log".to_owned()
            } else {
                label(node)
            };
            names.insert(node.to_string(), name);
        }
    }
    names
}

/// Formats the time at which a version was written, such as `2027-01-01 18:03:07.412 UTC`.
fn time_of(version: &Version) -> String {
    rfc3339(version.stamp.wall())
        .replace('T', " ")
        .replace('Z', " UTC")
}

#[cfg(test)]
mod tests {
    use gossip_cdn_model::{Content, Stamp, VectorClock};

    use super::*;

    /// A write by one of two nodes, so many milliseconds after 1970 and with that logical counter.
    fn version(node: NodeId, millis: u64, counter: u64) -> Version {
        let stamp = Stamp(millis << 16 | counter);
        Version::new(
            stamp,
            node,
            Content::Tombstone,
            VectorClock::from_iter([(node, stamp)]),
        )
    }

    #[test]
    fn the_explanation_names_the_rule_both_nodes_and_their_times() {
        let mut nodes = [1, 2].map(|key| NodeId::from_public_key(&[key; 32]));
        nodes.sort();
        let [low, high] = nodes;
        let explained = |versions: Vec<Version>| {
            explain(&Record::from(versions), |node| {
                if node == low { "low" } else { "high" }.into()
            })
        };

        let text = explained(vec![version(low, 61_500, 0), version(high, 1000, 7)]);
        assert!(
            text.ends_with(
                "later one wins: low wrote at 1970-01-01 00:01:01.500 UTC, and high at 1970-01-01 \
                 00:00:01.000 UTC."
            ),
            "{text}"
        );
        let text = explained(vec![version(low, 1000, 1), version(high, 1000, 0)]);
        assert!(
            text.ends_with("but low has the higher logical counter."),
            "{text}"
        );
        let text = explained(vec![version(low, 1000, 0), version(high, 1000, 0)]);
        assert!(text.ends_with("but high has the higher id."), "{text}");
        assert!(explained(vec![version(low, 1000, 0)]).contains("only live version"));
    }
}
