//! HTTP routes for operators: monitoring, membership, access keys, replica placement, scrubs,
//! backups and recovery.

pub(crate) mod access_keys;
pub(crate) mod admin_key;
pub(crate) mod backup;
pub(crate) mod disks;
pub(crate) mod dns;
pub(crate) mod events;
pub(crate) mod health;
pub(crate) mod hosts;
pub(crate) mod identities;
pub(crate) mod invitations;
pub(crate) mod members;
pub(crate) mod metrics;
pub(crate) mod network;
pub(crate) mod placement;
pub(crate) mod readiness;
pub(crate) mod recovery;
pub(crate) mod scrub;
pub(crate) mod setup;
pub(crate) mod sites;
pub(crate) mod status;
pub(crate) mod time;
pub(crate) mod traffic;
pub(crate) mod trash;
pub(crate) mod webhooks;
