//! The counters that the core keeps for the status and the metrics.

/// Counters since the start of the process. A core that follows another continues its counters.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, serde::Serialize)]
pub struct Counters {
    /// Exchanges begun by this node.
    pub exchanges: u64,
    /// Exchanges that found both sets equal.
    pub exchanges_equal: u64,
    /// Reconciliations begun by this node.
    pub reconciliations: u64,
    /// Reconciliations among them that were completed.
    pub reconciliations_done: u64,
    /// Times that a peer was too busy to reconcile with this node.
    pub reconciliations_refused: u64,
    /// Calls made in reconciliations, without the exchanges that began them.
    pub reconciliation_calls: u64,
    /// Items of peers compared one by one, because sketches were not enough.
    pub items_compared: u64,
    /// Differences found: items that one side has and the other lacks.
    pub differences_found: u64,
    /// Sketches whose difference could not be decoded consistently. That happens only if a node
    /// mixes cells from two points in time, or lies.
    pub decode_failures: u64,
    /// Reconciliations for which the sketch of the whole set was not enough.
    pub fallbacks: u64,
    /// Calls that brought no answer.
    pub calls_failed: u64,
    /// Clients' writes, deletes included.
    pub writes: u64,
    /// Rounds of questions to the voters, each for one or more reads.
    pub barriers: u64,
    /// Reads that passed no barrier in time.
    pub barriers_failed: u64,
    /// Ordered versions that gossip brought before their slot. While this stays the same, the
    /// records show the state after one slot.
    pub early_versions: u64,
    /// Times that this node caught up by comparing all its records.
    pub catch_ups: u64,
    /// Tombstones that the floor has removed.
    pub tombstones_collected: u64,
    /// Records received, by rumor or reconciliation.
    pub records_received: u64,
    /// Writes found concurrent with others.
    pub conflicts: u64,
    /// Requests for blocks to one holder: for one large block, or for many small ones.
    pub fetches: u64,
    /// Blocks fetched.
    pub blocks_fetched: u64,
    /// Fetches of a block that failed at one holder.
    pub fetches_failed: u64,
    /// Stamps too far ahead of the local clock to be followed.
    pub stamps_far_ahead: u64,
    /// Times this node refuted a claim that it is suspect or dead.
    pub refutations: u64,
    /// Heartbeats sent on the local network.
    pub heartbeats_sent: u64,
    /// Heartbeats of other nodes heard there.
    pub heartbeats_heard: u64,
    /// Datagrams ignored there: not a heartbeat of this cluster and version, or from a newcomer for
    /// which there was no room.
    pub heartbeats_ignored: u64,
    /// Members probed directly.
    pub probes: u64,
    /// Requests to other members to probe a member that did not answer.
    pub probes_indirect: u64,
    /// Members that this node suspected because neither it nor others reached them.
    pub suspicions: u64,
    /// Confirmations, by other nodes or this one, that a suspect does not answer.
    pub confirmations: u64,
    /// Suspects that came back.
    pub suspicions_false: u64,
    /// Suspects that this node declared dead.
    pub deaths: u64,
    /// Snapshots completed.
    pub snapshots: u64,
    /// Pages of snapshots taken from peers.
    pub snapshot_pages: u64,
    /// Records in them.
    pub snapshot_records: u64,
    /// Partitions skipped because they were equal already.
    pub snapshot_partitions_skipped: u64,
    /// Pages of snapshots sent to peers.
    pub snapshot_pages_served: u64,
    /// Times this node found that another node has its key too, and took a new one.
    pub keys_taken: u64,
}
