//! Draws the settings of sites.

use gossip_cdn_cluster::signer::{OTHER_PUBLIC_KEY, PUBLIC_KEY};
use rand::RngExt as _;
use serde_json::{Value, json};

use super::probes::LOGIN;
use super::scene::PREFIXES;
use crate::actor::Actor;
use crate::request::Request;

pub(super) struct Site {
    pub(super) name: String,
    /// The URL of the server that it stands in front of. Without one it serves its bucket.
    pub(super) origin: Option<String>,
    /// The rules that were drawn last.
    rules: Vec<Value>,
}

impl Site {
    pub(super) fn new(name: String, origin: Option<String>) -> Self {
        let rules = Vec::new();
        Self {
            name,
            origin,
            rules,
        }
    }

    pub(super) fn hosts(&self) -> [String; 2] {
        ["www", "old"].map(|label| format!("{label}.{}.example.org", self.name))
    }

    pub(super) fn draw_request(&mut self, actor: &mut Actor) -> Request {
        let route = format!("/-/sites/{}", self.name);
        let host = actor.pick(&self.hosts()).unwrap();
        match actor.random.random_range(0..100) {
            _ if self.rules.is_empty() => Request::put(&route).body(self.draw_file(actor)),
            0..25 => Request::delete(&route),
            25..31 => Request::patch(&format!("{route}?domain={host}")),
            31..37 => Request::patch(&format!("{route}?remove_domain={host}")),
            _ => Request::put(&route).body(self.draw_file(actor)),
        }
    }

    fn draw_file(&mut self, actor: &mut Actor) -> String {
        let mut file = String::new();
        for (name, value) in self.draw_settings(actor).as_object().unwrap() {
            // Only the sign after a name distinguishes this JSON from TOML.
            file += &format!("{name} = {}\n", value.to_string().replace("\":", "\"="));
        }
        file
    }

    /// Draws settings that differ little from the last ones, so that one edit hides no other.
    pub(super) fn draw_settings(&mut self, actor: &mut Actor) -> Value {
        let count = self.rules.len();
        match actor.random.random_range(0..10) {
            0..3 if count > 1 => self.rules.rotate_left(1),
            3..6 if count > 0 => drop(self.rules.remove(actor.random.random_range(0..count))),
            _ => self.rules.push(self.draw_rule(actor)),
        }
        let mut domains = self.hosts().to_vec();
        let redirects = Vec::from_iter(domains.pop_if(|_| actor.chance(15)));
        let mut settings = json!({"domains": domains, "redirect_from": redirects});
        let mut rules = self.rules.clone();
        if let Some(url) = &self.origin {
            settings["origins"] = json!({"app": {"urls": [url]}});
            rules.insert(0, json!({"path": "/*", "origin": "app"}));
        } else {
            settings["files"] = json!("bucket");
        }
        // At times, the signer has another key, and the login server admits everybody.
        let is_usual = actor.chance(85);
        for rule in &rules {
            if let Some(name) = rule["signed_by"][0].as_str() {
                let is_known = is_usual && name == "shop";
                let key = if is_known {
                    PUBLIC_KEY
                } else {
                    OTHER_PUBLIC_KEY
                };
                settings["signers"][name] = json!(key);
            }
            if rule["forward_auth"].is_string() {
                let check = if is_usual { "/check" } else { "/" };
                settings["origins"]["login"] = json!({"urls": [self.origin], "check": check});
            }
        }
        settings["rules"] = json!(rules);
        settings
    }

    fn draw_rule(&self, actor: &mut Actor) -> Value {
        let mut choices = vec![
            json!({"redirect": "https://example.org/"}),
            json!({"origin": "files"}),
            json!({"signed_by": ["shop"]}),
            json!({"signed_by": ["other"]}),
        ];
        if self.origin.is_some() {
            choices.extend([
                json!({"origin": "app"}),
                json!({"password": [LOGIN]}),
                json!({"password": ["bob:somebody-else"]}),
                json!({"password": ["bob:somebody-else", LOGIN]}),
                json!({"allow": ["127.0.0.0/8"]}),
                json!({"allow": ["198.51.100.0/24"]}),
                json!({"forward_auth": "login"}),
            ]);
        } else {
            choices.extend([
                json!({"signed_by": ["shop"], "private_files": true}),
                json!({"password": [LOGIN], "private_files": true}),
            ]);
        }
        let mut rule = actor.pick(&choices).unwrap();
        rule["path"] = json!(format!("/{}*", actor.pick(&PREFIXES).unwrap()));
        rule
    }
}
