//! What operators do.

pub(crate) mod apply;
pub(crate) mod backups;
pub(crate) mod bucket_removal;
pub(crate) mod codes;
pub(crate) mod consequences;
pub(crate) mod disks;
pub(crate) mod drains;
pub(crate) mod emptied_bootstrap;
pub(crate) mod guests;
pub(crate) mod new_secret;
pub(crate) mod newcomers;
pub(crate) mod recovery;
pub(crate) mod replacement;
pub(crate) mod retirements;
pub(crate) mod wrong_bootstrap;
