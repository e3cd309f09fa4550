//! Finds out by real requests who gets what.

use std::fmt;
use std::sync::LazyLock;

use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use gossip_cdn_cluster::signer::{as_cookies, custom};

use super::scene::{FOLDERS, Key, Link, Scene};
use crate::actor::Actor;
use crate::clients::guards::SESSION;
use crate::request::{Reply, Request, Sender};

/// The login that one of the visitors has, besides a session and a signature.
pub(super) const LOGIN: &str = "ada:open-sesame";
static SIGNATURE: LazyLock<String> = LazyLock::new(|| as_cookies(&custom("*")));

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Party {
    Stranger,
    Key(Key),
    Link(Link),
    Visitor { host: String, has_login: bool },
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Read,
    List,
    Write,
}

/// Something that a party tries in a folder.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Probe {
    pub(super) party: Party,
    pub(super) verb: Verb,
    pub(super) bucket: String,
    pub(super) folder: &'static str,
}

impl Probe {
    fn all(scene: &Scene) -> Vec<Self> {
        let mut probes = Vec::new();
        let mut add = |party: Party, verbs: &[Verb], folders: &[&'static str]| {
            for &verb in verbs {
                probes.extend(folders.iter().map(|folder| Self {
                    party: party.clone(),
                    verb,
                    bucket: scene.bucket.clone(),
                    folder,
                }));
            }
        };

        let everything = [Verb::Read, Verb::List, Verb::Write];
        add(Party::Stranger, &everything, &FOLDERS);
        for key in &scene.keys {
            add(Party::Key(key.clone()), &[Verb::Read], &FOLDERS);
            add(Party::Key(key.clone()), &everything[1..], &FOLDERS[1..]);
        }
        for link in &scene.links {
            let (downloads, uploads) = everything.split_at(2);
            let verbs = if link.is_for_uploads {
                uploads
            } else {
                downloads
            };
            add(Party::Link(link.clone()), verbs, &[link.folder]);
        }
        for site in &scene.sites {
            let [first, second] = site.hosts();
            let mut visitors = vec![(first.clone(), false), (first, true)];
            if site.origin.is_some() {
                visitors.push((second, false));
            }
            for (host, has_login) in visitors {
                probes.extend(FOLDERS.map(|folder| Self {
                    party: Party::Visitor {
                        host: host.clone(),
                        has_login,
                    },
                    verb: Verb::Read,
                    bucket: site.name.clone(),
                    folder,
                }));
            }
        }
        probes
    }

    fn key(&self) -> String {
        let file = match self.verb {
            Verb::Read => "a",
            Verb::List => "",
            Verb::Write => "upload",
        };
        format!("{}{file}", self.folder)
    }

    /// Returns `BUCKET/KEY`.
    pub(super) fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key())
    }

    /// It never signs for S3, which also refuses a request if a clock is wrong.
    fn request(&self) -> Request {
        let to = |target: String| match self.verb {
            Verb::Read | Verb::List => Request::get(&target),
            Verb::Write => Request::put(&target).body("upload"),
        };
        let path = self.path();
        match &self.party {
            Party::Stranger => to(format!("/{path}")).by(Sender::Stranger),
            Party::Key(key) => to(format!("/{path}")).by(key.sender()),
            Party::Link(link) => to(format!("/{path}?{}", link.query)).by(Sender::Invited),
            Party::Visitor { host, has_login } => {
                let request = Request::visit(host, &format!("/{}", self.key()));
                if !has_login {
                    return request;
                }
                let login = format!("Basic {}", BASE64_STANDARD.encode(LOGIN));
                let cookies = format!("{SESSION}; {}", *SIGNATURE);
                request
                    .header("authorization", login)
                    .header("cookie", cookies)
            }
        }
    }
}

/// Each probe with its reply.
pub(super) struct Answers(Vec<(Probe, Reply)>);

/// Returns whether a probe has succeeded; `None` if the node has failed or was too busy.
fn verdict_of(reply: &Reply) -> Option<bool> {
    let is_definite = !reply.is_failure() && !matches!(reply.status(), 408 | 429);
    is_definite.then_some(reply.is_success())
}

impl Answers {
    pub(super) fn collect(actor: &Actor, scene: &Scene) -> Self {
        let ask = |probe: Probe| {
            let reply = actor.probe(&scene.node, &probe.request());
            (probe, reply)
        };
        Self(Probe::all(scene).into_iter().map(ask).collect())
    }

    /// Returns whether the node has taken `key` for a wrong one.
    pub(super) fn rejects(&self, key: &Key) -> bool {
        let party = Party::Key(key.clone());
        let mut answers = self.0.iter();
        answers.any(|(probe, reply)| probe.party == party && matches!(reply.status(), 401 | 429))
    }

    /// Returns the probes whose answers differ.
    pub(super) fn differences_from(&self, before: &Self) -> Vec<Difference> {
        let mut differences = Vec::new();
        for (probe, reply) in &self.0 {
            let Some(is_gain) = verdict_of(reply) else {
                continue;
            };
            // Before a key begins and after it ends, its holder may read as a stranger.
            let has_ended = matches!(&probe.party, Party::Key(key) if self.rejects(key));
            let earlier = match before.reply_to(probe) {
                Some(earlier) if !(is_gain && has_ended) => verdict_of(earlier),
                _ if is_gain => before.verdict_on_stranger(probe),
                _ => None,
            };
            if earlier == Some(!is_gain) {
                let probe = probe.clone();
                differences.push(Difference { probe, is_gain });
            }
        }
        differences
    }

    fn reply_to(&self, probe: &Probe) -> Option<&Reply> {
        let (_, reply) = self.0.iter().find(|(other, _)| other == probe)?;
        Some(reply)
    }

    fn verdict_on_stranger(&self, probe: &Probe) -> Option<bool> {
        let mut probe = probe.clone();
        probe.party = Party::Stranger;
        verdict_of(self.reply_to(&probe)?)
    }
}

/// A probe that has begun or ceased to succeed.
pub(super) struct Difference {
    pub(super) probe: Probe,
    pub(super) is_gain: bool,
}

impl fmt::Display for Difference {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Probe { party, verb, .. } = &self.probe;
        let direction = if self.is_gain { "gained" } else { "lost" };
        write!(
            f,
            "{party:?} has {direction} {verb:?} of {}",
            self.probe.path()
        )
    }
}
