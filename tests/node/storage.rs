//! Tests durability, data corruption and backups.

pub(crate) mod backup;
pub(crate) mod damage;
pub(crate) mod durability;
mod restore;
