//! Tests durability, data corruption, full disks and storage in an external object store.

mod damage;
pub(crate) mod disk_faults;
mod durability;
#[cfg(feature = "object-store")]
mod remote_tier;
