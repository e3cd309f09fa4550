//! The help texts of the protocol core's counters.

use gossip_cdn_protocol::io::Counters;

/// Lists the name, the help text and the value of each field of [`Counters`]. The macro
/// destructures the struct, so a new counter does not compile until it has a help text.
macro_rules! described {
    ($counters:expr; $($name:ident: $help:literal,)*) => {{
        let Counters { $($name),* } = $counters;
        vec![$((stringify!($name), $help, $name)),*]
    }};
}

/// Returns the name, the help text and the value of each of the protocol core's counters.
pub(super) fn of_core(counters: Counters) -> Vec<(&'static str, &'static str, u64)> {
    described! { counters;
        exchanges: "Gossip exchanges that this node started, normally one each second",
        exchanges_equal: "Gossip exchanges in which both nodes had the same records",
        reconciliations:
            "Comparisons of records with another node (anti-entropy) that this node started",
        reconciliations_done: "Comparisons of records with another node that were completed",
        reconciliations_refused:
            "Comparisons of records that the other node refused because it was busy",
        reconciliation_calls: "Calls to other nodes for comparisons of records",
        items_compared:
            "Versions compared one by one, because a sketch could not find the differences",
        differences_found:
            "Versions that only one of two nodes had when they compared their records",
        decode_failures:
            "Inconsistent sketches received, which indicate a faulty or dishonest node",
        fallbacks: "Comparisons of records with too many differences for one sketch",
        calls_failed: "Calls to other nodes that got no response",
        writes: "Writes by clients, including deletes",
        barriers:
            "Rounds in which this node asked the voters for the log's position, for strongly \
             consistent reads",
        barriers_failed:
            "Strongly consistent reads that timed out waiting for the voters or the log",
        early_versions:
            "Writes to strong buckets that arrived by gossip before they arrived through the \
             log",
        tombstones_collected: "Tombstones of deleted keys that this node has removed",
        catch_ups:
            "Times that this node compared all its records because it had missed deleted entries \
             of the log",
        records_received: "Records received from other nodes by gossip or anti-entropy",
        conflicts: "Writes found to be concurrent with another write to the same blob",
        fetches: "Requests to other nodes for one large block or a batch of small ones",
        blocks_fetched: "Blocks fetched from other nodes",
        fetches_failed: "Failed attempts to fetch a block from one node",
        stamps_far_ahead:
            "Timestamps received that were too far ahead of this node's clock, which indicates a \
             wrong clock",
        refutations: "Times that this node refuted a report that it had failed",
        heartbeats_sent: "Heartbeats sent on the local network",
        heartbeats_heard: "Heartbeats of other nodes received on the local network",
        heartbeats_ignored:
            "Datagrams on the local network that were ignored, such as heartbeats of another \
             cluster",
        probes: "Direct liveness checks of other members",
        probes_indirect: "Requests to other members to check a member that did not respond",
        suspicions: "Times that this node suspected a member because no node could reach it",
        confirmations: "Confirmations that a suspected member does not respond",
        suspicions_false: "Suspected members that turned out to be alive",
        deaths: "Suspected members that this node declared dead",
        snapshots: "Snapshots of all records that this node finished copying from other nodes",
        snapshot_pages: "Pages of snapshots received from other nodes",
        snapshot_records: "Records received in snapshots",
        snapshot_partitions_skipped:
            "Key ranges left out of snapshots because this node already had their records",
        snapshot_pages_served: "Pages of snapshots sent to other nodes",
        keys_taken:
            "Times that this node took a new key because another node was using the same one",
    }
}
