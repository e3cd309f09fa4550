//! A simulated machine, and the faults of its clock, its disks and its links.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use gossip_cdn_platform::file::{Access, Space};
use parking_lot::Mutex;

use crate::network::{MachineId, Network};
use crate::turns;

/// The disks of a machine unless a test says otherwise.
const USUAL_SPACE: Space = Space {
    size: 100 << 30,
    free: 80 << 30,
};

/// The numbers of two errors on Linux and macOS.
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

/// A machine on which processes run. Its faults outlast them. Clones are the same machine.
#[derive(Debug, Clone)]
pub struct Machine {
    pub(crate) id: MachineId,
    pub(crate) name: Arc<str>,
    pub(crate) network: Arc<Network>,
    faults: Arc<Mutex<Faults>>,
}

#[derive(Debug)]
struct Faults {
    /// How far the wall clock is ahead, in milliseconds.
    clock_offset: i64,
    space: Space,
    /// The folders in which accesses of one kind fail.
    failing: Vec<(PathBuf, Access)>,
    has_dns: bool,
    can_connect: bool,
}

impl Machine {
    /// Adds a machine to the world of the calling thread. `name` appears in its log.
    pub fn new(name: &str) -> Self {
        let world = turns::world().expect("machines exist only in virtual time");
        Self::on(&world.network, name)
    }

    /// Returns the machine of the test's own threads.
    pub fn of_test() -> Self {
        let world = turns::world().expect("machines exist only in virtual time");
        world.test_machine.clone()
    }

    pub(crate) fn on(network: &Arc<Network>, name: &str) -> Self {
        let id = network.add_machine();
        let faults = Faults {
            clock_offset: 0,
            space: USUAL_SPACE,
            failing: Vec::new(),
            has_dns: true,
            can_connect: true,
        };
        Self {
            id,
            name: format!("{name}-{}", id.0).into(),
            network: Arc::clone(network),
            faults: Arc::new(Mutex::new(faults)),
        }
    }

    /// Gives it an address in a subnet with that prefix length, and a default route. Its later
    /// connections come from that address, and not from loopback.
    pub fn set_address(&self, address: IpAddr, prefix: u8) {
        self.network.set_interface(self.id, address, prefix);
    }

    /// Stops all traffic with `other`, silently. Connections that outlast the cut lose no bytes.
    pub fn cut_from(&self, other: &Self) {
        self.network.set_cut(self.id, other.id, true);
    }

    /// Ends a cut.
    pub fn reconnect_to(&self, other: &Self) {
        self.network.set_cut(self.id, other.id, false);
    }

    /// Makes bytes to and from `other` take `delay` longer than usual. A connection carries 256 KiB
    /// at a time, so this also limits its rate.
    pub fn delay_link_to(&self, other: &Self, delay: Duration) {
        self.network.set_delay(self.id, other.id, delay);
    }

    /// Returns how many bytes its processes have read from the network so far.
    pub fn received_bytes(&self) -> usize {
        self.network.received_bytes(self.id)
    }

    /// Decides whether it can resolve the names under `.test`.
    pub fn set_dns(&self, works: bool) {
        self.faults.lock().has_dns = works;
    }

    /// Decides whether it can open connections. Those that are open keep working.
    pub fn set_outgoing_connections(&self, work: bool) {
        self.faults.lock().can_connect = work;
    }

    /// Sets the wall clock `millis` ahead of the true time, or behind it if that is negative.
    pub fn set_clock_offset(&self, millis: i64) {
        self.faults.lock().clock_offset = millis;
    }

    /// Sets the size and the free space that all its file systems report, whatever is written. With
    /// no free space, writes fail.
    pub fn set_space(&self, size: u64, free: u64) {
        self.faults.lock().space = Space { size, free };
    }

    /// Makes reads in `folder` fail with an I/O error. No stored byte changes.
    pub fn fail_reads(&self, folder: &Path) {
        let fault = (folder.to_owned(), Access::Read);
        self.faults.lock().failing.push(fault);
    }

    /// Makes writes in `folder` fail with an I/O error.
    pub fn fail_writes(&self, folder: &Path) {
        let fault = (folder.to_owned(), Access::Write);
        self.faults.lock().failing.push(fault);
    }

    /// Lets its disks read and write again. Their space stays as it is.
    pub fn repair_disks(&self) {
        self.faults.lock().failing.clear();
    }

    pub(crate) fn clock_offset(&self) -> i64 {
        self.faults.lock().clock_offset
    }

    pub(crate) fn can_connect(&self) -> bool {
        self.faults.lock().can_connect
    }

    pub(crate) fn has_dns(&self) -> bool {
        self.faults.lock().has_dns
    }

    pub(crate) fn space(&self) -> Space {
        self.faults.lock().space
    }

    pub(crate) fn has_failing_disk(&self) -> bool {
        !self.faults.lock().failing.is_empty()
    }

    /// Returns the error that the disk gives for an access to `path`, if any.
    pub(crate) fn check_access(&self, path: &Path, access: Access) -> io::Result<()> {
        let faults = self.faults.lock();
        for (folder, failing) in &faults.failing {
            if *failing == access && path.starts_with(folder) {
                return Err(io::Error::from_raw_os_error(EIO));
            }
        }
        if access == Access::Write && faults.space.free == 0 {
            return Err(io::Error::from_raw_os_error(ENOSPC));
        }
        Ok(())
    }
}
