//! The checks of what the node stores: whether it has room, and whether it has found damage.

use gossip_cdn_schema::placement::{ObjectStoreResponse, PlacementResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::disks::{DiskResponse, DiskState};
use gossip_cdn_schema::status::{Damage, Disk, StatusResponse};

use super::Finding;
use crate::bytes;

/// A node with less free space than this counts as full, because it refuses uploads before its
/// last byte is used.
const LEAST_ROOM: u64 = 1 << 20;
pub(super) const FREE_DISK: &str = "delete blobs, remove other files from the disk of the data \
                                    folder, or give that folder a larger disk";
pub(super) const CHECK_DISK: &str = "check the node's disks: one may be failing";

/// Returns the remedy for a lack of room: `remedy`, unless a disk of the node has failed. Deleting
/// files would not help then.
pub(super) fn remedy_for_room<'a>(status: &StatusResponse, remedy: &'a str) -> &'a str {
    if status.disks.failed(status.disk.is_some()).is_empty() {
        remedy
    } else {
        "bring back the disk that the check `disk` names"
    }
}

/// Reports the stored files that the node has found damaged. It is a fault while any of them has
/// not been replaced.
pub(super) fn check_damage(damage: &Damage) -> Finding {
    // `found` counts all damage since the node started, and `missing` what is not repaired yet.
    match (damage.missing, damage.found) {
        (0, 0) => Finding::fine("blocks", "no damaged files were found"),
        (0, found) => Finding::warning(
            "blocks",
            format!(
                "{found} files were found damaged or gone since the node started; all are back or \
                 no longer needed"
            ),
            CHECK_DISK,
        ),
        (missing, _) => Finding::fault(
            "blocks",
            format!(
                "the copies of {} are unreadable, damaged or gone from this node's disk, and have \
                 not been replaced yet",
                counted(missing, "file")
            ),
            "bring back a disk that is offline, start a node that has a good copy, upload the \
             same files again, or copy them back into the folder `blocks` and restart the node; \
             it keeps trying to repair them. If `gossip-cdn ls --lost` names none, the damage may \
             be in the trash or in an unfinished upload, and ends with it",
        ),
    }
}

/// Warns if the node has had to rebuild damaged indexes.
pub(super) fn check_rebuilt_indexes(damage: &Damage) -> Option<Finding> {
    if damage.indexes == 0 {
        return None;
    }
    let detail = "the indexes were damaged and have been rebuilt; until then, listings at this \
                  node may have been wrong";
    Some(Finding::warning("indexes", detail, CHECK_DISK))
}

/// Warns if the node has corrected flipped bits in its database.
pub(super) fn check_corrected_bits(damage: &Damage) -> Option<Finding> {
    if damage.corrected_bits == 0 {
        return None;
    }
    let detail = format!(
        "{} flipped bits were corrected in the database since the node started",
        damage.corrected_bits
    );
    Some(Finding::warning("database", detail, CHECK_DISK))
}

/// Reports the damaged records that the node removed at its start. It is a fault if no other node
/// is running to replace them.
pub(super) fn check_damaged_records(status: &StatusResponse) -> Option<Finding> {
    let count = status.damage.records;
    if count == 0 {
        return None;
    }
    let problem = format!("{count} damaged records were removed when the node started");
    if status.live_members == 1 {
        let detail = format!(
            "{problem}, and no other node is running to replace them: blobs or objects are missing"
        );
        let remedy = "start another node of the network, restore a backup with `gossip-cdn \
                      restore`, or upload the missing files again; also check the disk";
        return Some(Finding::fault("records", detail, remedy));
    }
    let detail = format!("{problem}; the other nodes replace them");
    Some(Finding::warning("records", detail, CHECK_DISK))
}

/// Mentions the objects that the node has dropped because the other nodes no longer had them. This
/// is not a problem.
pub(super) fn check_dropped_objects(status: &StatusResponse) -> Option<Finding> {
    if status.dropped == 0 {
        return None;
    }
    let objects = counted(status.dropped, "object");
    let detail = format!(
        "dropped {objects} that the network deleted while this node was away; `gossip-cdn trash \
         ls` lists them, with an unknown time of removal"
    );
    Some(Finding::fine("records", detail))
}

/// Warns if this node knows that a recovery has brought deleted objects back.
pub(super) fn check_returned_objects(status: &StatusResponse) -> Option<Finding> {
    if status.returned == 0 {
        return None;
    }
    let detail = format!(
        "a recovery or a change of history has brought back {}, because the nodes that went on had \
         missed the deletion",
        counted(status.returned, "deleted file")
    );
    let remedy = "list them with `gossip-cdn data returned` at this node, and delete them again; \
                  to keep the rest, run `gossip-cdn data returned --keep`";
    Some(Finding::warning("recovery", detail, remedy))
}

/// Reports how much of its capacity this node uses, and whether it is still moving copies.
pub(super) fn check_capacity(
    status: &StatusResponse,
    placement: Option<&PlacementResponse>,
) -> Finding {
    let Some(placement) = placement else {
        return Finding::unknown("copies", "the node does not report its replication status");
    };
    let capacity = placement.space;
    let used = placement.kept_bytes;
    let mut detail = format!(
        "copies={}; the node uses {} of its {} capacity",
        placement.copies,
        bytes(used),
        bytes(capacity)
    );
    let mut remedy = "delete blobs, raise --space, or add a node".to_owned();
    if placement.unfinished_bytes > 0 {
        detail += &format!(
            "; the network has {} of unfinished multipart uploads",
            bytes(placement.unfinished_bytes)
        );
        remedy +=
            "; or abort the uploads that `aws s3api list-multipart-uploads --bucket BUCKET` lists";
    }
    let remedy = remedy_for_room(status, &remedy);

    // With an object store, the capacity is only that of a cache.
    let free = capacity.saturating_sub(used);
    let is_full = lacks_room(capacity, free) && placement.object_store.is_none();
    let is_nearly_full = used > capacity - capacity / 10;
    // Blocks wait in the repair queue, or the node is still scanning for blocks to repair.
    let is_moving_copies = placement.open > 0 || placement.sweeping;
    if placement.draining {
        let detail = format!("{detail}; the node is being drained");
        Finding::warning(
            "copies",
            detail,
            "`gossip-cdn member drain` shows the progress",
        )
    } else if is_full {
        Finding::fault("copies", format!("{detail}: uploads are refused"), remedy)
    } else if is_nearly_full {
        Finding::warning("copies", format!("{detail}, so it is nearly full"), remedy)
    } else if is_moving_copies {
        let detail = format!("{detail}; replication checks or transfers are still in progress");
        Finding::unknown("copies", detail)
    } else {
        Finding::fine("copies", detail)
    }
}

/// Returns whether a node counts as full: its free space is below both [`LEAST_ROOM`] and 1% of its
/// capacity.
pub(super) fn lacks_room(capacity: u64, free: u64) -> bool {
    free < LEAST_ROOM.min(capacity / 100)
}

/// Reports what the external object store holds, and whether requests to it fail.
pub(super) fn check_object_store(store: &ObjectStoreResponse) -> Finding {
    let usage = format!(
        "holds {}, of which {} are cached on the local disk; {} are waiting to be uploaded",
        bytes(store.bytes),
        bytes(store.cached_bytes),
        bytes(store.unsent_bytes)
    );
    if store.failing {
        let detail = format!("the object store is failing; it {usage}");
        let remedy = "see the node's log for the reason; the node keeps retrying, and accepts \
                      uploads until its disk is full";
        return Finding::fault("blocks", detail, remedy);
    }
    Finding::fine("blocks", format!("the object store {usage}"))
}

/// Reports the state of one of the node's disks besides its data folder.
pub(super) fn check_additional_disk(path: &str, disk: &DiskResponse) -> Finding {
    let mut usage = format!("{} used, {} free", bytes(disk.used), bytes(disk.free));
    usage += &describe_trash(disk.trash);
    let why = disk.reason.as_deref().unwrap_or_default();
    match disk.state {
        DiskState::Offline => Finding::fault(
            "disk",
            format!(
                "{path} is offline: {why}. Its files count as missing until it returns, or \
                 another node sends them"
            ),
            format!(
                "mount or repair it, and the node uses it again. If you have replaced it, run \
                 `gossip-cdn disk add {path} --replace`; to do without it, run `gossip-cdn disk \
                 rm {path} --force`"
            ),
        ),
        DiskState::ReadOnly => Finding::fault(
            "disk",
            format!("{path} is read-only: {why}. Its files are served, but it takes no new ones"),
            format!(
                "check it and mount it for writing, or move its files to the other disks with \
                 `gossip-cdn disk rm {path}`"
            ),
        ),
        DiskState::Unmarked => Finding::fault(
            "disk",
            format!("{path} is not in use: {why}"),
            format!(
                "check that it is mounted, and run `gossip-cdn disk add {path}`; or remove it \
                 from --disk"
            ),
        ),
        DiskState::Emptying if disk.reason.is_some() => Finding::fault(
            "disk",
            format!("{path} cannot be emptied: {why}"),
            "add a disk, or delete files",
        ),
        DiskState::Emptying => {
            let detail = format!("{path} is being emptied: {} left", bytes(disk.used));
            Finding::warning(
                "disk",
                detail,
                format!("`gossip-cdn disk rm {path}` waits for that, and then removes it"),
            )
        }
        DiskState::Online if disk.inherited => Finding::warning(
            "disk",
            format!(
                "{path}: {usage}; it was an earlier node's disk, so files on it that this node \
                 does not know are kept"
            ),
            format!(
                "in a closed network this ends when the node has all records from another one; \
                 otherwise `gossip-cdn disk add {path} --take-over` deletes those files"
            ),
        ),
        DiskState::Online if disk.looks_unmounted() => Finding::warning(
            "disk",
            format!("{path} is on the root file system, so its disk may not be mounted: {usage}"),
            format!(
                "run `gossip-cdn disk rm {path}`, mount the disk and add it again; if this is \
                 intended, give it a size"
            ),
        ),
        DiskState::Online => Finding::fine("disk", format!("{path}: {usage}")),
    }
}

/// Returns a clause to append to a sentence about free space, which says that `size` bytes of trash
/// can be freed. It is empty if there is no trash.
fn describe_trash(size: u64) -> String {
    if size == 0 {
        return String::new();
    }
    format!("; {} of trash make way for uploads", bytes(size))
}

/// Checks the free space on the disk that has the data folder.
pub(super) fn check_free_space(disk: Option<&Disk>) -> Finding {
    let Some(&Disk {
        free,
        reserve,
        headroom,
        trash,
    }) = disk
    else {
        return Finding::fault(
            "disk",
            "the data folder cannot be measured: it was removed, or its disk is gone or fails",
            "bring back that disk and restart the node, or see \"If a machine is broken\" in \
             docs/failures.md",
        );
    };
    let mut detail = format!(
        "data folder: {} free, of which {} are kept for metadata and {} in reserve",
        bytes(free),
        bytes(headroom),
        bytes(reserve)
    );
    detail += &describe_trash(trash);
    let remedy = format!("{FREE_DISK}; --reserve sets how much stays free");

    // Uploads may use neither the reserve nor the headroom.
    let refusal_threshold = reserve.saturating_add(headroom).saturating_add(LEAST_ROOM);
    let warning_threshold = reserve.saturating_mul(2).saturating_add(headroom);
    // The trash makes way for uploads, so it counts as room for them.
    let available = free.saturating_add(trash);
    if free <= reserve {
        Finding::fault(
            "disk",
            format!(
                "{detail}: uploads are refused, and the node misses writes made at other nodes"
            ),
            remedy,
        )
    } else if available <= refusal_threshold {
        Finding::fault("disk", format!("{detail}: uploads are refused"), remedy)
    } else if available < warning_threshold {
        Finding::warning("disk", detail, remedy)
    } else {
        Finding::fine("disk", detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::Verdict;

    #[test]
    fn unfinished_uploads_count_for_the_space_and_a_full_node_is_a_fault() {
        let status = StatusResponse {
            disk: Some(Disk {
                free: 0,
                reserve: 0,
                headroom: 0,
                trash: 0,
            }),
            ..Default::default()
        };
        let judged = |kept: u64, unfinished: u64| {
            check_capacity(
                &status,
                Some(&PlacementResponse {
                    space: 1000,
                    kept_bytes: kept + unfinished,
                    unfinished_bytes: unfinished,
                    ..Default::default()
                }),
            )
        };
        let verdicts = [
            judged(500, 0),
            judged(500, 450),
            judged(995, 0),
            judged(0, 995),
        ]
        .map(|finding| finding.verdict);
        assert_eq!(
            verdicts,
            [
                Verdict::Fine,
                Verdict::Warning,
                Verdict::Fault,
                Verdict::Fault
            ]
        );
        assert!(
            judged(0, 995).remedy.unwrap().contains("abort")
                && !judged(995, 0).remedy.unwrap().contains("abort")
        );
    }

    #[test]
    fn a_full_disk_is_a_fault_and_so_is_one_that_is_gone() {
        let verdict = |free: u64| {
            check_free_space(Some(&Disk {
                free: free << 20,
                reserve: 100 << 20,
                headroom: 0,
                trash: 0,
            }))
            .verdict
        };
        assert_eq!(
            [verdict(100), verdict(101), verdict(150), verdict(200)],
            [
                Verdict::Fault,
                Verdict::Fault,
                Verdict::Warning,
                Verdict::Fine
            ]
        );
        assert_eq!(check_free_space(None).verdict, Verdict::Fault);
    }

    #[test]
    fn damage_that_nobody_mended_is_a_fault() {
        let verdict = |missing: u64, found: u64| {
            check_damage(&Damage {
                missing,
                found,
                ..Default::default()
            })
            .verdict
        };
        assert_eq!(
            [verdict(0, 0), verdict(0, 2), verdict(1, 0)],
            [Verdict::Fine, Verdict::Warning, Verdict::Fault]
        );
    }

    #[test]
    fn a_removed_record_is_a_fault_unless_another_node_can_replace_it() {
        let verdict = |records: u64, live_members: usize| {
            let status = StatusResponse {
                damage: Damage {
                    records,
                    ..Default::default()
                },
                live_members,
                ..Default::default()
            };
            check_damaged_records(&status).map(|finding| finding.verdict)
        };
        assert_eq!(
            [verdict(0, 1), verdict(1, 2), verdict(1, 1)],
            [None, Some(Verdict::Warning), Some(Verdict::Fault)]
        );
    }
}
