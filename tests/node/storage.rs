//! Tests durability, data corruption, several disks and backups.

pub(crate) mod backup;
pub(crate) mod damage;
mod disks;
pub(crate) mod durability;
mod restore;
