//! The facts in the settings that belong to no bucket.

use gossip_cdn_protocol::model::grant::identity::{Identities, Role};
use gossip_cdn_protocol::model::owner::access_log::AccessLog;
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, Webhook};

use super::{Fact, Kind, Topic, server_of};
use crate::encryption::Encryption;

impl Encryption {
    /// Returns the facts in an owner's settings.
    pub fn facts_of_owner(&self, settings: &OwnerSettings) -> Vec<Fact> {
        let OwnerSettings {
            webhooks,
            trash,
            encrypts,
            hosts,
            domains,
            access_logs,
            // These only choose among the nodes, or are the nodes' own bookkeeping.
            withheld: _,
            applied: _,
            incarnations: _,
            authors: _,
            last_backup: _,
        } = settings;
        let mut facts = Vec::new();
        for (name, webhook) in webhooks {
            facts.extend(self.webhook_facts(name, webhook));
        }
        for (name, log) in access_logs {
            facts.push(access_log_fact(name, log));
        }
        for name in hosts.declared.keys() {
            let text = format!("the host name {name} of the API");
            facts.push(Fact::new(Kind::Grant, Topic::ApiName, name, "", text));
        }
        for (name, domain) in domains {
            let text = format!("the domain {name} of the name servers");
            let fact = Fact::new(Kind::Grant, Topic::Domain, name, "", text);
            facts.push(fact.with_detail(domain));
        }
        for (what, strength) in [
            ("trash", trash.unwrap_or_default().seconds()),
            ("encryption", (*encrypts).into()),
        ] {
            let text = format!("the {what} wherever a bucket has no setting of its own");
            let kind = Kind::Safeguard(strength);
            facts.push(Fact::new(kind, Topic::Protection, "", "", text));
        }
        facts
    }

    /// Returns one fact for the webhook `name`, and one for each bucket whose admins may use it. If
    /// this node cannot decrypt the endpoint, the text names no server.
    fn webhook_facts(&self, name: &str, webhook: &Webhook) -> Vec<Fact> {
        let Webhook {
            buckets,
            endpoint: _,
            max_waiting: _,
            dropped: _,
            error: _,
        } = webhook;
        let endpoint = self.open_endpoint(webhook).ok();
        let server = endpoint.as_ref().map(|endpoint| server_of(&endpoint.url));
        let server = server.unwrap_or("a server".to_owned());
        let text = format!("the webhook {name}, which posts events to {server}");
        let fact = |path: &str, text| Fact::new(Kind::Grant, Topic::Webhook, name, path, text);
        // The webhook itself is about no files, so its path is empty.
        let mut facts = vec![fact("", text).with_detail(endpoint)];
        for bucket in buckets {
            let text = format!("the use of the webhook {name} by the admins of {bucket}");
            facts.push(fact(&format!("{bucket}/"), text));
        }
        facts
    }
}

/// Returns the fact of the access log of the site or bucket `name`. It is a grant, because whoever
/// reads the target bucket learns of the requests.
pub(super) fn access_log_fact(name: &str, log: &AccessLog) -> Fact {
    let AccessLog {
        to,
        // The lifecycle rule of the target has the days.
        days: _,
        format: _,
        max_bytes: _,
    } = log;
    let text = format!("the access log of {name}, in the bucket {to}");
    let path = format!("{name}/");
    Fact::new(Kind::Grant, Topic::AccessLog, name, &path, text)
}

/// Returns the facts in the named policies, the roles and the providers.
pub fn identity_facts(identities: &Identities) -> Vec<Fact> {
    let Identities {
        policies,
        roles,
        providers,
        authors: _,
    } = identities;
    let mut facts = Vec::new();
    for (name, policy) in policies {
        for statement in policy.outline() {
            let text = format!("{} for whoever has the policy {name}", statement.terms);
            let fact = if statement.is_deny {
                let text = format!("the Deny of {text}");
                Fact::new(Kind::Restriction, Topic::Deny, name, &statement.path, text)
            } else {
                Fact::new(Kind::Grant, Topic::Policy, name, &statement.path, text)
            };
            facts.push(fact.with_detail(statement.written));
        }
    }
    for (name, role) in roles {
        let Role {
            provider,
            claims,
            scope,
            id: _,
        } = role;
        let claims = Vec::from_iter(
            claims
                .iter()
                .map(|(claim, value)| format!("{claim}={value}")),
        );
        let text = format!(
            "the role {name} ({}) for the users of {provider} with {}",
            scope.entries().join(" "),
            claims.join(" and ")
        );
        facts.push(Fact::new(Kind::Grant, Topic::Role, name, "", text));
    }
    for (name, provider) in providers {
        let text = format!("trust in the identity provider {name}");
        let fact = Fact::new(Kind::Grant, Topic::Provider, name, "", text);
        facts.push(fact.with_detail(provider));
    }
    facts
}
