//! Tests durability, data corruption, full disks, backups, and storage in an external object store.

mod backup;
mod damage;
pub(crate) mod disk_faults;
mod durability;
#[cfg(feature = "object-store")]
mod remote_tier;
mod restore;
