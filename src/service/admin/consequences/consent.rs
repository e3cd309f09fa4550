//! Decides whether a request may have its consequences.
//!
//! 1. What a request names needs no confirmation. Any further consequence does.
//! 2. A confirmation is a hash of the list, so it does not cover a consequence that has appeared
//!    since.
//! 3. The list names only what its author may see, and counts the rest.

use std::collections::BTreeSet;

use gossip_cdn_protocol::ContentHash;
use gossip_cdn_protocol::model::grant::policy::Action;
use gossip_cdn_schema::access::consequences::Unconfirmed;
use gossip_cdn_schema::plural::counted;
use parking_lot::Mutex;

use super::{Consequence, Effect, Topic};
use crate::auth::{Principal, Resource};
use crate::blobs::Blobs;
use crate::{Error, Service};

/// Which consequences a request *names*, that is, obviously asks for. They need no confirmation.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Naming {
    /// The request sets single values, and so names all their consequences. So does any request of
    /// S3, which has no way to confirm.
    Everything,
    /// The request edits or removes a bucket or a site. It does not name the end of the links, the
    /// logs and the passwords that depend on that bucket or site.
    Settings,
    /// The request applies a file of settings. It names what the file contains, but not the end of
    /// a host name, link or restriction that the file lacks.
    File,
    /// The request applies a file of settings, and asks to remove what the file lacks. It still
    /// does not name the end of a link or a restriction.
    PruningFile,
    /// The request sets a value whose danger is not obvious, so each consequence needs a
    /// confirmation.
    Nothing,
}

/// What the author of one request agrees to, and the consequences that were accepted so far.
#[derive(Debug)]
pub struct Consent {
    /// Who makes the change.
    pub author: Principal,
    naming: Naming,
    /// What the client has sent to confirm a list.
    confirmation: Option<String>,
    accepted: Mutex<BTreeSet<Consequence>>,
}

impl Naming {
    /// Returns whether a request of this kind must confirm `consequence`. Except for
    /// [`Self::Nothing`], only a removal can need that, and the kinds differ in which removals they
    /// do not expect.
    fn needs_confirmation(self, consequence: &Consequence) -> bool {
        // A removal is recognised by its effect: removing a restriction exposes something, and
        // removing anything else ends it.
        let is_restriction = matches!(consequence.topic, Topic::Guard | Topic::Deny);
        let effect_of_removal = if is_restriction {
            Effect::Exposes
        } else {
            Effect::Ends
        };
        let is_removal = consequence.effect == effect_of_removal;
        let unexpected_removals: &[Topic] = match self {
            Self::Nothing => return true,
            Self::Everything => &[],
            Self::Settings => &[Topic::Link, Topic::AccessLog, Topic::Guard],
            Self::PruningFile => &[Topic::Link, Topic::Guard, Topic::Deny],
            Self::File => &[Topic::Link, Topic::Guard, Topic::Deny, Topic::SiteName],
        };
        is_removal && unexpected_removals.contains(&consequence.topic)
    }
}

impl Consent {
    /// Returns the consent of `author`, who may have sent a `confirmation`.
    pub fn new(author: Principal, naming: Naming, confirmation: Option<String>) -> Self {
        Self {
            author,
            naming,
            confirmation,
            accepted: Mutex::default(),
        }
    }

    /// Returns a consent by which `author` accepts every consequence without a confirmation.
    pub fn accepting_all(author: &Principal) -> Self {
        Self::new(author.clone(), Naming::Everything, None)
    }

    /// Returns the consent to a change that the node makes by itself.
    pub fn by_node() -> Self {
        Self::accepting_all(&Principal::ADMIN)
    }

    /// Returns all consequences that were accepted.
    pub fn accepted(&self) -> Vec<Consequence> {
        self.accepted.lock().iter().cloned().collect()
    }
}

impl Blobs {
    /// Adds `consequences` to those that `consent` has accepted. Fails with [`Error::NeedsConsent`]
    /// if the new ones need a confirmation, or if the client has confirmed another list.
    ///
    /// A request with several steps first passes the consequences of all of them. Each single step
    /// then adds nothing new, and succeeds.
    pub(crate) fn accept(
        &self,
        consent: &Consent,
        consequences: Vec<Consequence>,
    ) -> Result<(), Error> {
        let mut accepted = consent.accepted.lock();
        let mut all = accepted.clone();
        all.extend(consequences);
        let new = Vec::from_iter(all.difference(&accepted));
        if new.is_empty() {
            return Ok(());
        }
        let are_all_exempt = new.iter().copied().all(is_exempt_from_audit_quota);
        if !are_all_exempt {
            self.trail.check_room_for(&consent.author)?;
        }

        let needs_confirmation = new.iter().any(|it| consent.naming.needs_confirmation(it));
        // A confirmation is the hash of the whole list.
        let text = serde_json::to_vec(&all).map_err(Error::internal)?;
        let confirmation = ContentHash::of(&text).to_string();
        let may_proceed = match &consent.confirmation {
            Some(sent) => *sent == confirmation,
            None => !needs_confirmation,
        };
        if !may_proceed {
            return Err(Error::NeedsConsent(Box::new(Unconfirmed {
                consequences: self.visible_to(&consent.author, all.into_iter().collect()),
                confirmation,
            })));
        }
        *accepted = all;
        Ok(())
    }

    /// Returns `list` as `viewer` may see it. Unless they may manage access, the consequences for
    /// links and access logs are replaced with counts, such as "ends 2 links".
    fn visible_to(&self, viewer: &Principal, mut list: Vec<Consequence>) -> Vec<Consequence> {
        let may_manage_access =
            self.authorizer
                .permits(viewer, Action::ManageAccess, Resource::Node);
        if matches!(may_manage_access, Ok(true)) {
            return list;
        }
        for (topic, effect, verb, noun) in [
            (Topic::Link, Effect::Exposes, "gives more access to", "link"),
            (Topic::Link, Effect::Changes, "changes", "link"),
            (Topic::Link, Effect::Ends, "ends", "link"),
            (Topic::AccessLog, Effect::Ends, "ends", "access log"),
        ] {
            let is_hidden = |it: &mut Consequence| it.topic == topic && it.effect == effect;
            let count = list.extract_if(.., is_hidden).count();
            if count > 0 {
                list.push(Consequence {
                    effect,
                    topic,
                    path: String::new(),
                    text: format!("{verb} {}", counted(count, noun)),
                });
            }
        }
        list
    }
}

impl Service {
    /// Accepts the `consequences` of all steps of a request, before the first of them is made.
    /// Fails with [`Error::NeedsConsent`] if they need a confirmation that `consent` lacks.
    pub fn accept(&self, consent: &Consent, consequences: Vec<Consequence>) -> Result<(), Error> {
        self.blobs.accept(consent, consequences)
    }

    /// Returns the accepted consequences of a request, as its author may see them.
    pub fn consequences_for_author(&self, consent: &Consent) -> Vec<Consequence> {
        self.blobs.visible_to(&consent.author, consent.accepted())
    }
}

/// Returns whether a key that has filled its share of the audit trail may still cause
/// `consequence`. Such a key must remain able to take access away. So it may end anything but a
/// protection of files.
fn is_exempt_from_audit_quota(consequence: &Consequence) -> bool {
    // Every consequence for a link is exempt, even one that exposes something. Making a folder
    // private lets its links upload again, and must not be refused for that.
    consequence.topic == Topic::Link
        || (consequence.effect == Effect::Ends && consequence.topic != Topic::Protection)
}
