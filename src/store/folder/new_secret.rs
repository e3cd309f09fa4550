//! Changes what a data folder says about access keys and links, at the start at which its node gets
//! a new secret or a new invitation (proposal 0023).
//!
//! The change is a part of the commit that stores the new credentials, so it happens exactly once.

use gossip_cdn_platform::clock::Clock;
use gossip_cdn_protocol::Member;
use gossip_cdn_protocol::model::admission::{NodeCredentials, RoutineChange};
use gossip_cdn_protocol::model::grant::ledger::{Ledger, OutgoingSecret};
use gossip_cdn_protocol::node::outgoing_secret;
use redb::Error;

use super::OpenError;
use crate::view::View;
use crate::{Options, tables};

/// A start whose credentials come from another secret than those of the last start.
pub(crate) struct SecretChange<'a> {
    pub(crate) before: &'a NodeCredentials,
    pub(crate) after: &'a NodeCredentials,
}

impl SecretChange<'_> {
    /// Returns whether the `options` say that this change is routine.
    pub(crate) fn is_routine(&self, options: &Options) -> bool {
        let this = RoutineChange::between(self.before.network.key, self.after.network.key);
        options.routine_change == Some(this)
    }

    /// Returns why the node must not make this change: the `options` ask to keep keys and links,
    /// and the change would end some.
    pub(crate) fn refusal(
        &self,
        view: &View,
        options: &Options,
    ) -> Result<Option<OpenError>, Error> {
        if options.routine_change.is_none() || self.before.network == self.after.network {
            return Ok(None);
        }
        if !self.is_routine(options) {
            return Ok(Some(OpenError::OtherChange));
        }
        let ledger: Ledger = view.secret_json(options, tables::LEDGER)?;
        let now = Clock::new().now().wall;
        let new = self.after.owner_fingerprint();
        let has_room = ledger.has_room_to_keep(&self.outgoing(view)?, new, now);
        Ok((!has_room).then_some(OpenError::TooManyKeys))
    }

    /// Applies this change to the node's `ledger`.
    pub(crate) fn apply(
        &self,
        view: &View,
        options: &Options,
        ledger: &mut Ledger,
    ) -> Result<(), Error> {
        // No node with the new secret has given this node an entry yet. Any entry that names the
        // new secret was therefore planted by a thief of the old one, and is removed.
        let new = self.after.owner_fingerprint();
        ledger.retain(|key| key.owner_key != new);
        ledger.retain_data_key_of(self.after.owner_public_key());

        let outgoing = self.outgoing(view)?;
        if self.is_routine(options) {
            ledger.keep_secret(&outgoing, new);
        } else {
            ledger.discard_secret(&outgoing);
        }
        Ok(())
    }

    /// Returns whether the node keeps a key that its folder has once had in plain form. With that
    /// key, the thief of the disk could get the new data key from the other nodes.
    pub(crate) fn keeps_plain_key(&self, view: &View, options: &Options) -> Result<bool, Error> {
        let was_exposed = view.meta(tables::EXPOSED_UNDER)? == Some(self.before.owner_public_key());
        Ok(was_exposed && self.is_routine(options))
    }

    fn outgoing(&self, view: &View) -> Result<OutgoingSecret, Error> {
        Ok(outgoing_secret(self.before, view.members()?))
    }
}

/// Warns if the `options` ask to keep keys at a change that this node has already made without
/// them. The start goes on, because another node may keep the keys for all.
pub(crate) fn warn_if_too_late(credentials: &NodeCredentials, options: &Options, ledger: &Ledger) {
    // A new node has no keys yet, and nothing to keep.
    let is_changing = credentials.former.is_some() && ledger.entries().next().is_some();
    let is_kept = ledger.has_kept_generation_before((credentials.owner_fingerprint(), 0));
    if options.routine_change.is_some() && is_changing && !is_kept {
        tracing::warn!(
            "GOSSIP_CDN_KEEP_KEYS keeps nothing at this node, which had the new secret before; \
             `gossip-cdn doctor` lists the access keys that will end"
        );
    }
}

impl View {
    /// Reads the stored claims about members.
    pub(crate) fn members(&self) -> Result<Vec<Member>, Error> {
        let mut members = Vec::new();
        for row in self.range(tables::MEMBERS, ..)? {
            let (_, json) = row?;
            members.push(tables::from_json(json.value())?);
        }
        Ok(members)
    }
}
