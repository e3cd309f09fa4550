//! Tests how a disk is marked, recognised and taken over.

use super::*;

#[tokio::test]
async fn a_disk_is_marked_only_at_the_first_start_or_when_it_is_added_and_then_takes_the_files_of_the_data_folder()
 {
    let machine = Machine::new(&[]);
    let all = machine.put_many(3, LARGE).await;
    let machine = machine.restarted(&[64]).await;
    assert!(machine.states() == [DiskState::Unmarked] && files(machine.mounts.path()).is_empty());
    machine.add(0, 64 * MIB).unwrap();
    eventually("the files have moved", || {
        machine.listed() == [3] && machine.found() == 3
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
    assert!(machine.add(9, MIB).is_err(), "its folder does not exist");
}

#[tokio::test]
async fn disks_are_recognised_after_they_have_swapped_their_paths() {
    let machine = Machine::new(&[8, 16]);
    let all = machine.put_many(3, LARGE).await;
    let (fixture, mounts) = machine.stop().await;
    for (from, to) in [("0", "9"), ("1", "0"), ("9", "1")] {
        fs::rename(mounts.path().join(from), mounts.path().join(to)).unwrap();
    }
    let machine = Machine::start(fixture.reopened(), mounts, &[16, 8]);
    assert!(machine.listed() == [2, 1] && all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn an_empty_data_folder_deletes_no_file_of_its_disks_until_it_has_taken_them_over() {
    let first = Machine::new(&[64]);
    let all = first.put_many(3, LARGE).await;
    let settings = [setting(&first.mounts, 0, 64 * MIB)];
    let other_key = Options {
        fresh_key: [8; 32],
        ..options()
    };
    assert!(
        Fixture::new()
            .store
            .attach_disks(&settings)
            .unwrap_err()
            .to_string()
            .contains("another node")
    );
    let (_, mounts) = first.stop().await;
    assert!(
        owner_of_disks(&settings).unwrap().is_some()
            && owner_of_disks(&[setting(&mounts, 1, MIB)])
                .unwrap()
                .is_none()
    );

    let stranger = Fixture::with(
        tempfile::tempdir().unwrap(),
        Options {
            cluster: "other".into(),
            ..other_key.clone()
        },
    )
    .unwrap();
    stranger.store.attach_disks(&settings).unwrap();
    assert!(
        stranger.store.disks()[0].state == DiskState::Unmarked
            && stranger
                .store
                .add_disk(&settings[0], Addition::TakeOver)
                .is_err()
    );

    let neighbour = Fixture::with(tempfile::tempdir().unwrap(), other_key.clone()).unwrap();
    for addition in [Addition::Plain, Addition::Replace] {
        let refusal = neighbour
            .store
            .add_disk(&settings[0], addition)
            .unwrap_err();
        assert!(refusal.to_string().contains("another node"));
    }

    let machine = Machine::start(
        Fixture::with(tempfile::tempdir().unwrap(), other_key).unwrap(),
        mounts,
        &[64],
    );
    eventually("it is checked", || {
        machine.store().shared.disks.further()[0]
            .chores
            .lock()
            .is_checked
    })
    .await;
    assert!(machine.store().disks()[0].is_inherited && machine.found() == 3);
    machine.name(0, &all[0]).await;
    let store = machine.store().clone();
    let hash = ContentHash::of(&all[0]);
    assert!(store.adopt(hash).await);
    machine.name(1, &all[1]).await;
    machine.store().on_all_records();
    let twice = machine.put(7, LARGE).await;
    machine.add(1, 64 * MIB).unwrap();
    machine.rig(LAST_DISK);
    drop(machine.fixture.upload(&twice).await);
    let record = machine.store().blob(blob(7)).unwrap().unwrap();
    machine
        .fixture
        .persist(&[(blob(7), &write(&record, 1, 9, Content::Tombstone))])
        .await;
    eventually("its own files are deleted as usual", || {
        machine.found() == 3
    })
    .await;
    assert!(
        machine.store().disks()[0].is_inherited,
        "all open networks look the same"
    );
    machine
        .store()
        .add_disk(&settings[0], Addition::TakeOver)
        .unwrap();
    eventually("only the file without a record is deleted", || {
        machine.found() == 2 && machine.listed() == [2, 0]
    })
    .await;
    assert!(
        machine.has(&all[0]) && machine.has(&all[1]) && !machine.store().disks()[0].is_inherited
    );
}

#[tokio::test]
async fn a_shard_counts_again_when_its_disk_returns_and_when_a_new_database_takes_the_disk_over() {
    let machine = Machine::new(&[64]);
    let coded = Coded::small().await;
    coded.give_to(&machine.fixture).await;
    machine.unmount(0);
    eventually("it is lost", || {
        machine.store().usage().lost_shards == 1 && machine.states() != [DiskState::Online]
    })
    .await;
    machine.mount(0);
    eventually("it is back", || coded.is_at(&machine.fixture)).await;

    let (_, mounts) = machine.stop().await;
    let successor = Fixture::with(
        tempfile::tempdir().unwrap(),
        Options {
            fresh_key: [8; 32],
            ..options()
        },
    )
    .unwrap();
    let machine = Machine::start(successor, mounts, &[64]);
    machine.name(1, &coded.bytes).await;
    machine.store().on_all_records();
    machine
        .store()
        .add_disk(&setting(&machine.mounts, 0, 64 * MIB), Addition::TakeOver)
        .unwrap();
    eventually("it is found by its label", || coded.is_at(&machine.fixture)).await;
}
