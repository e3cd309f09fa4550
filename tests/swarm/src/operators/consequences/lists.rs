//! What a list of consequences says, and how the audit trail keeps it.

use std::sync::Arc;

use serde::Deserialize;

use super::probes::{Difference, Party, Probe, Verb};
use super::scene::Scene;
use crate::actor::Actor;
use crate::model::Span;
use crate::network::Node;
use crate::request::{Reply, Request};

#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
pub(super) struct Consequence {
    effect: String,
    topic: String,
    path: String,
    text: String,
}

impl Consequence {
    /// Returns whether it has the direction, the path and the party of `difference`.
    pub(super) fn explains(&self, difference: &Difference) -> bool {
        let Difference { probe, is_gain } = difference;
        let effect = if *is_gain { "exposes" } else { "ends" };
        [effect, "changes"].contains(&&*self.effect)
            && probe.path().starts_with(&self.path)
            && self.concerns(probe)
    }

    fn concerns(&self, probe: &Probe) -> bool {
        let says = |words: String| self.text.contains(&words);
        match (&*self.topic, &probe.party) {
            ("public", _) => probe.verb != Verb::Write,
            // A block on new settings alters nothing that exists.
            ("deny", _) if self.text.contains(" the block on ") => !self.text.contains(" new "),
            ("bucket-policy" | "policy" | "deny", party) => {
                self.names_action_of(probe.verb) && self.names_principal_of(party)
            }
            ("key", Party::Key(key)) => {
                let succeeds = |id| says(format!(" succeeds {id} ("));
                says(format!(" key {} (", key.id)) || key.predecessor.iter().any(succeeds)
            }
            ("link", Party::Link(link)) => says(format!(" link {}", link.id)),
            ("site-name", Party::Visitor { host, .. }) => says(format!(" {host} ")),
            ("site" | "guard", Party::Visitor { has_login, .. }) => {
                let places = [format!("/{}* of ", probe.folder), "/* of ".to_owned()];
                let is_here = places.iter().any(|place| says(format!(" for {place}")));
                let names_credential = self.text.contains(" signs for ")
                    || (self.text.contains(" the login ") && !self.text.contains(" login at "));
                let is_for_others = names_credential && !has_login;
                (is_here || !self.text.contains(" for /")) && !is_for_others
            }
            _ => false,
        }
    }

    fn names_action_of(&self, verb: Verb) -> bool {
        let actions: &[&str] = match verb {
            Verb::Read => &["s3:GetObject"],
            // Some lists show only what may be read.
            Verb::List => &["s3:ListBucket", "s3:GetObject"],
            Verb::Write => &["s3:PutObject"],
        };
        actions.iter().any(|action| self.text.contains(action))
    }

    /// A link has no more rights than its creator.
    fn names_principal_of(&self, party: &Party) -> bool {
        let mut names = vec!["everybody".to_owned()];
        let key = match party {
            Party::Key(key) => Some(key),
            Party::Link(link) => Some(&link.creator),
            Party::Stranger | Party::Visitor { .. } => None,
        };
        if let Some(key) = key {
            names.push(format!("the key {}", key.name));
            names.extend(key.policy.iter().map(|name| format!("the policy {name}")));
        }
        names.iter().any(|name| self.text.ends_with(name))
    }
}

/// What the operator was told about a change that has succeeded.
#[derive(Debug)]
pub(super) struct Receipt {
    /// The id of the operator's key.
    pub(super) key: String,
    /// The path of the request.
    route: String,
    /// The first consequences, as far as they fit into headers.
    texts: Vec<String>,
    /// The number of all consequences.
    count: usize,
    span: Span,
}

impl Receipt {
    pub(super) fn new(scene: &Scene, request: &Request, reply: &Reply) -> Self {
        let headers = reply
            .answer
            .as_ref()
            .unwrap()
            .headers
            .get_all("consequence");
        let mut texts = Vec::new();
        let mut left_out = 0;
        for text in headers.iter().map(|value| value.to_str().unwrap()) {
            match text.strip_prefix("has more consequences (") {
                Some(rest) => left_out = rest.trim_end_matches(')').parse().unwrap(),
                None => texts.push(text.to_owned()),
            }
        }
        Self {
            key: scene.operator.id.clone(),
            route: request.subject.clone(),
            count: texts.len() + left_out,
            texts,
            span: reply.span,
        }
    }
}

#[derive(Deserialize)]
struct Entry {
    actor: String,
    action: String,
    result: String,
    #[serde(default)]
    consequences: Vec<Consequence>,
}

impl Entry {
    fn records(&self, receipt: &Receipt) -> bool {
        let mut pairs = self.consequences.iter().zip(&receipt.texts);
        self.actor == receipt.key
            && self.result == "done"
            && self.action.split([' ', '?']).nth(1) == Some(&receipt.route)
            && self.consequences.len() == receipt.count
            && pairs.all(|(consequence, text)| consequence.text == *text)
    }
}

/// The audit trail as one node has it.
#[derive(Deserialize)]
pub(super) struct Trail {
    entries: Vec<Entry>,
}

impl Trail {
    /// Reads the entries of `key`, or all if that is empty.
    pub(super) fn read(actor: &Actor, node: &Node, key: &str) -> Option<Self> {
        let mut target = "/-/audit?limit=100000".to_owned();
        if !key.is_empty() {
            target += &format!("&key={key}");
        }
        serde_json::from_value(actor.inspect(node, &target)).ok()
    }

    /// Returns the whole list of a change, with the fields that its headers lack.
    pub(super) fn list_of(self, receipt: &Receipt) -> Option<Vec<Consequence>> {
        let entry = self.entries.into_iter().rfind(|it| it.records(receipt))?;
        Some(entry.consequences)
    }

    /// Fails unless each receipt has an entry of its own, or an excuse.
    pub(super) fn check_has_all(
        mut self,
        actor: &Actor,
        receipts: &[Arc<Receipt>],
    ) -> Result<(), String> {
        let has_gap = self.entries.iter().any(|entry| entry.action == "gap");
        let timeline = actor.swarm.timeline.lock();
        for receipt in receipts {
            let Span { node, began, ended } = receipt.span;
            // An entry that the disk has refused waits in memory, and a restart leaves a gap.
            let may_be_lost = has_gap && timeline.had_disk_trouble(node, began, ended);
            if timeline.is_destroyed(node) || may_be_lost {
                continue;
            }
            let index = self.entries.iter().position(|it| it.records(receipt));
            let index = index.ok_or_else(|| format!("the trail lacks {receipt:#?}"))?;
            self.entries.swap_remove(index);
        }
        Ok(())
    }
}
