//! Tests durability, data corruption, several disks, compression, erasure codes and backups.

pub(crate) mod backup;
mod compression;
pub(crate) mod damage;
mod disks;
pub(crate) mod durability;
mod full_disk;
mod generations;
mod restore;
pub(crate) mod shards;
mod suspects;
