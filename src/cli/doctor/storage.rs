//! The checks of what the node stores: whether it has room, and whether it has found damage.

use gossip_cdn_schema::members::Members;
use gossip_cdn_schema::placement::{CapacityResponse, ObjectStoreResponse, PlacementResponse};
use gossip_cdn_schema::plural::counted;
use gossip_cdn_schema::status::disks::{DiskResponse, DiskState};
use gossip_cdn_schema::status::{Damage, Disk, StatusResponse};

use super::Finding;
use crate::screen::bytes;

/// With less room than this, a node counts as full. It refuses an upload before the last byte is
/// taken.
const LEAST_ROOM: u64 = 1 << 20;
pub(super) const FREE_DISK: &str = "delete blobs, remove other files from the disk of the data \
                                    folder, or give that folder a larger disk";
pub(super) const CHECK_DISK: &str = "check the node's disks: one may be failing";

pub(super) fn damage(damage: &Damage) -> Finding {
    match (damage.missing, damage.found) {
        (0, 0) => Finding::fine("payloads", "no damaged files were found"),
        (0, found) => Finding::warning(
            "payloads",
            format!(
                "{found} files were found damaged or gone since the node started; all are back or \
                 no longer needed"
            ),
            CHECK_DISK,
        ),
        (missing, _) => Finding::fault(
            "payloads",
            format!(
                "the copies of {} are unreadable, damaged or gone from this node's disk, and have \
                 not been replaced yet",
                counted(missing, "file")
            ),
            "bring back a disk that is offline, start a node that has a good copy, upload the \
             same files again, or copy them back into the folder `payloads` and restart the node; \
             it keeps trying to repair them",
        ),
    }
}

pub(super) fn rebuilt_indexes(damage: &Damage) -> Option<Finding> {
    let detail = "the indexes were damaged and have been rebuilt; until then, listings at this \
                  node may have been wrong";
    (damage.indexes > 0).then(|| Finding::warning("indexes", detail, CHECK_DISK))
}

pub(super) fn corrected_bits(damage: &Damage) -> Option<Finding> {
    let detail = format!(
        "{} flipped bits were corrected in the database since the node started",
        damage.corrected_bits
    );
    (damage.corrected_bits > 0).then(|| Finding::warning("database", detail, CHECK_DISK))
}

/// Reports the records that the node removed at its start, because they were damaged.
pub(super) fn damaged_records(status: &StatusResponse) -> Option<Finding> {
    let count = Some(status.damage.records).filter(|count| *count > 0)?;
    let detail = format!("{count} damaged records were removed when the node started");
    Some(if status.live_members == 1 {
        let remedy = "start another node of the network, restore a backup with `gossip-cdn \
                      restore`, or upload the missing files again; also check the disk";
        Finding::fault(
            "records",
            format!(
                "{detail}, and no other node is running to replace them: blobs or objects are \
                 missing"
            ),
            remedy,
        )
    } else {
        let remedy = CHECK_DISK;
        Finding::warning(
            "records",
            format!("{detail}; the other nodes replace them"),
            remedy,
        )
    })
}

/// Counts the objects that the node has dropped because the others no longer had them. That is no
/// fault.
pub(super) fn dropped_objects(status: &StatusResponse) -> Option<Finding> {
    let objects = counted(Some(status.dropped).filter(|count| *count > 0)?, "object");
    let detail = format!(
        "dropped {objects} that the network deleted while this node was away; `gossip-cdn data \
         salvage --dropped` lists them for a day"
    );
    Some(Finding::fine("records", detail))
}

/// How full this node is, and whether it is still moving copies.
pub(super) fn copies(placement: Option<&PlacementResponse>) -> Finding {
    let Some(placement) = placement else {
        return Finding::unknown("copies", "the node does not report its replication status");
    };
    let &PlacementResponse {
        ref copies,
        space,
        unfinished_bytes: unfinished,
        open,
        ..
    } = placement;
    let used = placement.kept_bytes;
    let mut remedy = "delete blobs, raise --space, or add a node".to_owned();
    let mut detail = format!(
        "copies={copies}; the node uses {} of its {} capacity",
        bytes(used),
        bytes(space)
    );
    if unfinished > 0 {
        detail += &format!(
            "; the network has {} of unfinished multipart uploads",
            bytes(unfinished)
        );
        remedy +=
            "; or abort the uploads that `aws s3api list-multipart-uploads --bucket BUCKET` lists";
    }
    // With an object store, the space is only a cache.
    let is_full = lacks_room(space, space.saturating_sub(used)) && placement.object_store.is_none();
    if placement.draining {
        Finding::warning(
            "copies",
            format!("{detail}; the node is being drained"),
            "`gossip-cdn member drain` shows the progress",
        )
    } else if is_full {
        Finding::fault("copies", format!("{detail}: uploads are refused"), remedy)
    } else if used > space - space / 10 {
        Finding::warning("copies", format!("{detail}, so it is nearly full"), remedy)
    } else if open > 0 || placement.sweeping {
        Finding::unknown(
            "copies",
            format!("{detail}; replication checks or transfers are still in progress"),
        )
    } else {
        Finding::fine("copies", detail)
    }
}

/// The other nodes that have no room for further copies.
pub(super) fn full_members(placement: &PlacementResponse, known: &Members) -> Option<Finding> {
    let other = |node: &CapacityResponse| {
        known
            .members
            .iter()
            .find(|member| !member.is_self && node.id == member.id)
    };
    let full = Vec::from_iter(
        placement
            .nodes
            .iter()
            .filter(|node| node.live && lacks_room(node.space, node.room))
            .filter_map(other),
    );
    let addresses = Vec::from_iter(full.iter().map(|member| member.address.as_str())).join(", ");
    let detail = format!("these nodes have no room for copies: {addresses}");
    let remedy = "delete blobs, give these nodes more space, or add a node; `gossip-cdn doctor \
                  --node URL` shows what fills one";
    (!full.is_empty()).then(|| {
        Finding::of_others(
            "copies",
            full.iter().any(|member| known.is_own(member)),
            detail,
            remedy,
        )
    })
}

fn lacks_room(space: u64, room: u64) -> bool {
    room < LEAST_ROOM.min(space / 100)
}

pub(super) fn object_store(shown: &ObjectStoreResponse) -> Finding {
    let [there, cached, unsent] = [shown.bytes, shown.cached_bytes, shown.unsent_bytes].map(bytes);
    let detail = format!(
        "holds {there}, of which {cached} are cached on the local disk; {unsent} are waiting to \
         be uploaded"
    );
    let remedy = "see the node's log for the reason; the node keeps retrying, and accepts uploads \
                  until its disk is full";
    if shown.failing {
        Finding::fault(
            "payloads",
            format!("the object store is failing; it {detail}"),
            remedy,
        )
    } else {
        Finding::fine("payloads", format!("the object store {detail}"))
    }
}

/// A disk besides the data folder.
pub(super) fn further_disk(path: &str, disk: &DiskResponse) -> Finding {
    let usage = format!("{} used, {} free", bytes(disk.used), bytes(disk.free));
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
                 `gossip-cdn disk add {path} --force`; to do without it, run `gossip-cdn disk rm \
                 {path} --force`"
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
                 otherwise `gossip-cdn disk add {path} --force` deletes those files"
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

pub(super) fn disk(disk: Option<&Disk>) -> Finding {
    let Some(&Disk {
        free,
        reserve,
        headroom,
    }) = disk
    else {
        return Finding::unknown("disk", "the node does not report its free space");
    };
    let detail = format!(
        "data folder: {} free, of which {} are kept for metadata and {} in reserve",
        bytes(free),
        bytes(headroom),
        bytes(reserve)
    );
    let remedy = format!("{FREE_DISK}; --reserve sets how much stays free");
    if free <= reserve {
        Finding::fault(
            "disk",
            format!(
                "{detail}: uploads are refused, and the node misses writes made at other nodes"
            ),
            remedy,
        )
    } else if free <= reserve.saturating_add(headroom).saturating_add(LEAST_ROOM) {
        Finding::fault("disk", format!("{detail}: uploads are refused"), remedy)
    } else if free < reserve.saturating_mul(2).saturating_add(headroom) {
        Finding::warning("disk", detail, remedy)
    } else {
        Finding::fine("disk", detail)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::doctor::Verdict;

    #[test]
    fn unfinished_uploads_count_for_the_space_and_a_full_node_is_a_fault() {
        let judged = |kept: u64, unfinished: u64| {
            copies(Some(&PlacementResponse {
                space: 1000,
                kept_bytes: kept + unfinished,
                unfinished_bytes: unfinished,
                ..Default::default()
            }))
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
    fn a_full_disk_is_a_fault_and_an_unknown_one_is_not() {
        let verdict = |free: u64| {
            disk(Some(&Disk {
                free: free << 20,
                reserve: 100 << 20,
                headroom: 0,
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
        assert_eq!(disk(None).verdict, Verdict::Unknown);
    }

    #[test]
    fn damage_that_nobody_mended_is_a_fault() {
        let verdict = |missing: u64, found: u64| {
            damage(&Damage {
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
            damaged_records(&status).map(|finding| finding.verdict)
        };
        assert_eq!(
            [verdict(0, 1), verdict(1, 2), verdict(1, 1)],
            [None, Some(Verdict::Warning), Some(Verdict::Fault)]
        );
    }
}
