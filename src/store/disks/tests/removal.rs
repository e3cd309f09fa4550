//! Tests when a disk may be removed, and what becomes of its files.

use super::*;

#[tokio::test]
async fn a_disk_is_removed_only_when_its_files_are_on_the_others() {
    let machine = Machine::new(&[4, 4]);
    let all = machine.put_many(6, LARGE).await;
    assert!(
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap_err()
            .to_string()
            .contains("has room")
    );
    machine.add(2, 64 * MIB).unwrap();
    eventually("it is removed", || {
        machine.store().remove_disk(&machine.path(0), false).is_ok() && machine.states().len() == 2
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)) && files(&machine.path(0)).is_empty());
    assert_eq!(machine.restarted(&[]).await.listed(), [3, 3]);
}

#[tokio::test]
async fn the_last_disk_goes_on_taking_files_if_its_trash_has_nowhere_to_go() {
    let machine = Machine::with_trash(&[LARGE]).await;
    let refusal = machine
        .store()
        .remove_disk(&machine.path(0), false)
        .unwrap_err();
    assert!(refusal.to_string().contains("add a disk first"));
    assert_eq!(machine.states(), [DiskState::Online]);
}

#[tokio::test]
async fn a_removal_moves_the_trash_that_fits_elsewhere_and_gives_up_the_rest() {
    let machine = Machine::with_trash(&[LARGE, 8 * LARGE]).await;
    machine.add(1, 4 * MIB).unwrap();
    eventually("it is removed", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap();
        machine.states().len() == 1
    })
    .await;
    assert!(machine.has(&noise(LARGE, 0)));
    assert_eq!(machine.listed(), [1]);
}

#[tokio::test]
async fn a_disk_that_is_away_is_neither_replaced_nor_removed_and_one_that_has_just_returned_is_not_taken_for_empty()
 {
    let machine = Machine::new(&[64, 64]);
    let all = machine.put_many(4, LARGE).await;
    machine.unmount(0);
    eventually("its files are missing", || {
        machine.states()[0] == DiskState::Offline && machine.listed()[0] == 0
    })
    .await;
    let remove = || machine.store().remove_disk(&machine.path(0), false);
    for (result, remedy) in [(machine.add(0, MIB), "--replace"), (remove(), "--force")] {
        assert!(result.unwrap_err().to_string().contains(remedy));
    }

    // Without its turns, the store does not learn of the files that return.
    machine.end_turns().await;
    machine.mount(0);
    let shared = &machine.store().shared;
    eventually("it is online", || {
        shared
            .disks
            .further()
            .iter()
            .for_each(|disk| disk.start_probe(shared.probe_context()));
        machine.states()[0] == DiskState::Online
    })
    .await;
    assert!(remove().is_ok() && machine.states()[0] == DiskState::Emptying && machine.found() == 4);
    let machine = machine.restarted(&[]).await;
    eventually("it is removed", || {
        machine.store().remove_disk(&machine.path(0), false).is_ok() && machine.states().len() == 1
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_disk_is_not_emptied_between_its_unmounting_and_the_next_probe() {
    let machine = Machine::new(&[64, 64]);
    machine.put_many(2, LARGE).await;
    machine.end_turns().await;
    machine.unmount(0);
    assert!(
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap_err()
            .to_string()
            .contains("--force")
    );
    assert_eq!(machine.store().disks()[0].limit, Some(64 * MIB));
}

#[tokio::test]
async fn a_disk_with_a_suspect_is_not_removed() {
    let machine = Machine::new(&[9]);
    let bytes = machine.put(0, LARGE).await;
    crate::fixture::flip(
        &machine.root(0).join("blocks").join(shelf_and_name(&bytes)),
        5,
    );
    machine.add(1, 9 * MIB).unwrap();
    eventually("the removal is refused", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .is_err_and(|error| error.to_string().contains("damaged"))
    })
    .await;
    assert_eq!((machine.states().len(), machine.found()), (2, 1));
}
