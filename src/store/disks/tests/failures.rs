//! Tests disks that are unmounted, hang, or fail to read or write.

use super::*;

#[tokio::test]
async fn the_files_of_an_unmounted_disk_are_missing_until_it_returns_and_nothing_lands_on_its_mount_point()
 {
    let machine = Machine::new(&[64, 64]);
    let all = machine.put_many(4, LARGE).await;
    let (lost, kept): (Vec<_>, Vec<_>) = all.iter().partition(|bytes| {
        machine
            .root(0)
            .join("blocks")
            .join(shelf_and_name(bytes))
            .exists()
    });
    machine.unmount(0);
    machine.rig(FIRST_DISK);
    let later = machine.put(9, LARGE).await;
    eventually("its files are missing", || {
        machine.store().usage().damaged == 2
    })
    .await;
    // A check of the files may come before the next probe of the disk.
    eventually("it is offline", || {
        machine.states()[0] == DiskState::Offline
    })
    .await;
    assert!(
        kept.iter().all(|bytes| machine.has(bytes)) && machine.has(&later) && !machine.has(lost[0])
    );

    // One is rebuilt meanwhile, so its old file is no longer needed.
    drop(machine.fixture.upload(lost[0]).await);
    machine.mount(0);
    eventually("they count again", || {
        machine.store().usage().damaged == 0 && machine.found() == 5
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn an_upload_moves_to_another_disk_if_its_own_is_unmounted_or_too_small() {
    for (limits, unmounts) in [([64, 64], true), ([3, 64], false)] {
        let machine = Machine::new(&limits[..1]);
        let bytes = noise(5 * LARGE, 1);
        let mut upload = machine.store().upload();
        upload
            .write(bytes[..2 * LARGE].to_vec().into())
            .await
            .unwrap();
        eventually("the upload has begun", || {
            !files(&machine.root(0).join("tmp")).is_empty()
        })
        .await;
        machine.add(1, limits[1] * MIB).unwrap();
        if unmounts {
            machine.unmount(0);
            eventually("the disk is offline", || {
                machine.states()[0] == DiskState::Offline
            })
            .await;
        }
        upload
            .write(bytes[2 * LARGE..].to_vec().into())
            .await
            .unwrap();
        let _stored = upload.finish().await.unwrap();
        machine.name(1, &bytes).await;
        assert!(machine.has(&bytes) && machine.listed() == [0, 1]);
    }
}

#[tokio::test]
async fn an_upload_whose_bytes_have_changed_on_its_disk_is_not_moved() {
    let machine = Machine::new(&[64]);
    let mut upload = machine.store().upload();
    upload.write(noise(3 * LARGE, 1).into()).await.unwrap();
    let written = || {
        files(&machine.root(0).join("tmp"))
            .into_iter()
            .find(|file| file.metadata().unwrap().len() >= 3 * MIB)
    };
    eventually("three blocks are written", || written().is_some()).await;
    fs::write(written().unwrap(), noise(3 << 20, 2)).unwrap();
    machine.add(1, 64 * MIB).unwrap();
    machine.unmount(0);
    assert_eq!(
        upload.finish().await.unwrap_err().kind(),
        io::ErrorKind::ResourceBusy
    );
}

#[cfg(target_os = "linux")]
#[tokio::test]
async fn a_disk_that_hangs_goes_offline_and_frees_those_who_wait_for_it() {
    let machine = Machine::new(&[64]);
    let bytes = machine.put(1, LARGE).await;
    let hanging = [
        machine.root(0).join("blocks").join(shelf_and_name(&bytes)),
        machine.root(0).join("disk.json"),
    ];
    for path in &hanging {
        let pipe = path.with_extension("pipe");
        rustix::fs::mkfifoat(rustix::fs::CWD, &pipe, rustix::fs::Mode::RWXU).unwrap();
        fs::hard_link(path, path.with_extension("real")).unwrap();
        fs::rename(pipe, path).unwrap();
    }
    let store = machine.store().clone();
    assert!(
        store.block(ContentHash::of(&bytes)).unwrap().is_some(),
        "looking it up does not touch the disk"
    );
    let hash = ContentHash::of(&bytes);
    assert_eq!(
        spawn_blocking(move || crate::fixture::bytes(&store, hash))
            .await
            .unwrap(),
        None
    );
    assert!(machine.states() == [DiskState::Offline] && !machine.store().holds(hash).unwrap());
    machine.put(2, 100).await;

    for path in &hanging {
        let _wakes_the_readers = fs::File::options()
            .read(true)
            .write(true)
            .open(path)
            .unwrap();
        fs::rename(path.with_extension("real"), path).unwrap();
    }
    eventually("the file counts again", || machine.has(&bytes)).await;
}

#[tokio::test]
async fn a_transfer_whose_disk_is_unmounted_begins_again_on_another() {
    let holder = Machine::new(&[64]);
    let machine = Machine::new(&[64]);
    let bytes = holder.put(1, LARGE).await;
    let hash = ContentHash::of(&bytes);
    machine.name(1, &bytes).await;
    for is_first in [true, false] {
        let incoming = machine.store().incoming(hash, LARGE as u64).unwrap();
        while let Next::Fetch(part) = incoming.next() {
            let mut encoded = Vec::new();
            assert!(
                holder
                    .store()
                    .encode(hash, part.range(), &mut encoded)
                    .await
                    .unwrap()
            );
            part.receive(crate::fixture::at_once(&encoded))
                .await
                .unwrap();
        }
        if is_first {
            machine.add(1, 64 * MIB).unwrap();
            machine.unmount(0);
            eventually("the disk is offline", || {
                machine.states()[0] == DiskState::Offline
            })
            .await;
        }
        assert_eq!(incoming.finish().await.is_err(), is_first);
    }
    assert!(machine.has(&bytes) && machine.listed() == [0, 1]);
}

#[tokio::test]
async fn with_all_disks_offline_an_upload_may_be_repeated() {
    let machine = Machine::new(&[64]);
    machine.unmount(0);
    eventually("it is offline", || machine.states() == [DiskState::Offline]).await;
    let mut upload = machine.store().upload();
    upload.write(noise(100_000, 1).into()).await.unwrap();
    assert_eq!(
        upload.finish().await.unwrap_err().kind(),
        io::ErrorKind::ResourceBusy
    );
}

#[tokio::test]
async fn a_disk_whose_threads_all_hang_goes_offline_although_its_probes_succeed() {
    let machine = Machine::new(&[64]);
    let disk = machine.store().shared.disks.further().remove(0);
    let gate = Arc::new(std::sync::Barrier::new(disk::WORKERS + 1));
    for _ in 0..disk::WORKERS {
        let gate = Arc::clone(&gate);
        disk.queues
            .as_ref()
            .unwrap()
            .bytes
            .queue(move || _ = gate.wait());
    }
    eventually("it is offline", || !disk.is_online()).await;
    gate.wait();
    eventually("it is back", || disk.is_online()).await;
}

#[tokio::test]
async fn a_disk_that_fails_reads_is_offline_until_it_reads_again_and_loses_nothing() {
    let machine = Machine::new(&[9]);
    let all = machine.put_many(3, LARGE).await;
    let faults = machine.store().shared.disks.further()[0].faults.clone();
    faults.plan(|plan| plan.unreadable = true);
    assert!(!machine.has(&all[0]));
    eventually("it is offline", || {
        machine.states() == [DiskState::Offline] && machine.store().usage().suspects == 3
    })
    .await;
    faults.plan(|plan| plan.unreadable = false);
    eventually("the files that nobody has read count again", || {
        machine.store().usage().suspects == 1
    })
    .await;
    machine.store().suspects_after(None, 9).unwrap()[0]
        .check()
        .await
        .unwrap();
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}

#[tokio::test]
async fn a_disk_that_cannot_be_written_serves_its_files_and_can_be_emptied() {
    let machine = Machine::new(&[9, 9]);
    let mut all = machine.put_many(4, LARGE).await;
    let disk = machine
        .store()
        .shared
        .disks
        .further()
        .into_iter()
        .find(|disk| disk.path == machine.path(0))
        .unwrap();
    disk.faults.plan(|plan| plan.failing = Some((0, u64::MAX)));
    for seed in [4, 5] {
        machine.rig(FIRST_DISK);
        all.push(machine.put(seed, LARGE).await);
    }
    eventually("it is read-only", || {
        machine.states() == [DiskState::ReadOnly, DiskState::Online]
    })
    .await;
    assert!(machine.listed() == [2, 4] && all.iter().all(|bytes| machine.has(bytes)));
    eventually("it is removed", || {
        machine
            .store()
            .remove_disk(&machine.path(0), false)
            .unwrap();
        machine.listed() == [6]
    })
    .await;
    assert!(all.iter().all(|bytes| machine.has(bytes)));
}
