//! The tests of the second tier: they need root, another program than curl, or a feature that the
//! demo's build lacks.
//!
//! `tests/run outside node` installs those programs, and runs these tests.

mod acme;
mod disk_faults;
mod namespaces;
mod programs;
mod remote_backup;
mod remote_tier;
mod slow_disk;
mod terminal;
mod thumbnails;
