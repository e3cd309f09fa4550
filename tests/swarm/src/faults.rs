//! What goes wrong. A fault that destroys data stays within what the settings tolerate, and a
//! fault that passes need not.

pub(crate) mod crowds;
pub(crate) mod cuts;
pub(crate) mod dns_outages;
pub(crate) mod empty_caches;
pub(crate) mod firewalls;
pub(crate) mod flipped_bits;
pub(crate) mod full_disks;
pub(crate) mod kills;
pub(crate) mod passing_days;
pub(crate) mod read_errors;
pub(crate) mod restarts;
pub(crate) mod slow_links;
pub(crate) mod wrong_clocks;
