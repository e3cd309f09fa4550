//! Durability, corruption, full disks and the remote tier.

mod damage;
pub(crate) mod disk_faults;
mod durability;
#[cfg(feature = "object-store")]
mod remote_tier;
