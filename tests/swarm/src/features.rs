//! The features and faults from which each seed draws. `tests/README.md` says how to add one.

use crate::actor::Actor;
use crate::plan::Shape;
use crate::{clients, faults, operators};

/// Something that clients do, that operators do, or that goes wrong.
pub(crate) trait Feature: Send + Sync {
    /// Returns whether it makes sense in a network of that shape.
    fn fits(&self, _shape: &Shape) -> bool {
        true
    }

    /// Prepares it, before any step and any fault. Features are set up in the order of the table.
    fn set_up(&self, _actor: &mut Actor) {}

    /// Does one thing, and judges the answers. A fault begins and ends within its step.
    fn step(&self, actor: &mut Actor);

    /// Makes its final checks, when the network is healthy again.
    fn check(&self, _actor: &mut Actor) {}
}

/// Decides which threads take the steps of a feature.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Role {
    /// Several threads take the steps of all clients, one each at every beat.
    Client,
    /// One thread takes the steps of all operators, one after the other.
    Operator,
    /// Each fault has a thread of its own, so faults overlap.
    Fault,
}

/// A row of the table.
#[derive(Debug)]
pub(crate) struct Row {
    pub(crate) role: Role,
    pub(crate) name: &'static str,
    pub(crate) create: fn() -> Box<dyn Feature>,
}

const fn row<F: Feature + Default + 'static>(role: Role, name: &'static str) -> Row {
    Row {
        role,
        name,
        create: || Box::new(F::default()),
    }
}

/// All features. Those that create buckets come first, so that the others can use these buckets.
pub(crate) const TABLE: &[Row] = &[
    row::<clients::strong::StrongBuckets>(Role::Client, "strong-buckets"),
    row::<clients::eventual::EventualBuckets>(Role::Client, "eventual-buckets"),
    row::<clients::versions::Versions>(Role::Client, "versions"),
    row::<clients::locks::Locks>(Role::Client, "locks"),
    row::<clients::encryption::Encryption>(Role::Client, "encryption"),
    row::<operators::bucket_removal::BucketRemoval>(Role::Operator, "bucket-removal"),
    row::<clients::blobs::LooseBlobs>(Role::Client, "loose-blobs"),
    row::<clients::messages::Messages>(Role::Client, "messages"),
    row::<clients::multipart::Multipart>(Role::Client, "multipart"),
    row::<clients::copies::Copies>(Role::Client, "copies"),
    row::<clients::retries::Retries>(Role::Client, "retries"),
    row::<clients::many_files::ManyFiles>(Role::Client, "many-files"),
    row::<clients::events::Events>(Role::Client, "events"),
    row::<clients::sites::Sites>(Role::Client, "sites"),
    row::<clients::guards::Guards>(Role::Client, "guards"),
    row::<clients::cache::Cache>(Role::Client, "cache"),
    row::<clients::public::PublicBuckets>(Role::Client, "public-buckets"),
    row::<clients::keys::Keys>(Role::Client, "keys"),
    row::<clients::policies::Policies>(Role::Client, "policies"),
    row::<clients::links::Links>(Role::Client, "links"),
    row::<clients::trash::Trash>(Role::Client, "trash"),
    row::<clients::lifecycle::Lifecycle>(Role::Client, "lifecycle"),
    row::<operators::apply::Apply>(Role::Operator, "apply"),
    row::<operators::consequences::Consequences>(Role::Operator, "consequences"),
    row::<operators::codes::Codes>(Role::Operator, "codes"),
    row::<operators::disks::Disks>(Role::Operator, "disks"),
    row::<operators::drains::Drains>(Role::Operator, "drains"),
    row::<operators::replacement::Replacement>(Role::Operator, "replaced-nodes"),
    row::<operators::retirements::Retirements>(Role::Operator, "retirements"),
    row::<operators::guests::Guests>(Role::Operator, "guests"),
    row::<operators::backups::Backups>(Role::Operator, "backups"),
    row::<operators::recovery::Recovery>(Role::Operator, "recovery"),
    row::<operators::new_secret::NewSecret<false>>(Role::Operator, "new-secret"),
    row::<operators::new_secret::NewSecret<true>>(Role::Operator, "routine-secret"),
    row::<operators::emptied_bootstrap::EmptiedBootstrap>(Role::Operator, "emptied-bootstrap"),
    row::<operators::wrong_bootstrap::WrongBootstrap>(Role::Operator, "wrong-bootstrap"),
    row::<operators::newcomers::Newcomers>(Role::Operator, "newcomers"),
    row::<faults::kills::Kills>(Role::Fault, "kills"),
    row::<faults::restarts::Restarts>(Role::Fault, "restarts"),
    row::<faults::cuts::Cuts>(Role::Fault, "cuts"),
    row::<faults::slow_links::SlowLinks>(Role::Fault, "slow-links"),
    row::<faults::read_errors::ReadErrors>(Role::Fault, "read-errors"),
    row::<faults::flipped_bits::FlippedBits>(Role::Fault, "flipped-bits"),
    row::<faults::full_disks::FullDisks>(Role::Fault, "full-disks"),
    row::<faults::wrong_clocks::WrongClocks>(Role::Fault, "wrong-clocks"),
    row::<faults::empty_caches::EmptyCaches>(Role::Fault, "empty-caches"),
    row::<faults::passing_days::PassingDays>(Role::Fault, "passing-days"),
    row::<faults::crowds::Crowds>(Role::Fault, "crowds"),
    row::<faults::dns_outages::DnsOutages>(Role::Fault, "dns-outages"),
    row::<faults::firewalls::Firewalls>(Role::Fault, "firewalls"),
];

/// Returns the names of all features and faults.
pub fn feature_names() -> Vec<&'static str> {
    TABLE.iter().map(|row| row.name).collect()
}
