//! Webhooks: the receivers of bucket events (proposal 0064). The nodes call their URLs, so the
//! caller of a change has checked that its client is an admin of the whole network.

mod delivery;
mod message;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use gossip_cdn_platform::clock;
use gossip_cdn_protocol::model::bucket::events::{EventRule, is_webhook_name};
use gossip_cdn_protocol::model::grant::Secret;
use gossip_cdn_protocol::model::owner::system::{OwnerSettings, Webhook};
use gossip_cdn_schema::setup::webhooks::{WebhookRequest, WebhookResponse};

pub use self::delivery::deliver_events;
pub use self::message::WebhookMessage;
use crate::{Error, Service};

const MAX_WEBHOOKS: usize = 64;
/// Most bytes of a URL, and of a token.
const MAX_TEXT: usize = 2048;
/// How many events may wait by default: a few hundred megabytes on each node.
pub const MAX_WAITING: u64 = 1_000_000;
const SECRET_PREFIX: &str = "whsec_";

impl Service {
    /// Adds a webhook to these settings, or changes it there. Stores nothing.
    pub fn set_webhook(
        &self,
        settings: &mut OwnerSettings,
        name: &str,
        request: &WebhookRequest,
    ) -> Result<Webhook, Error> {
        if self.settings.is_exposed {
            let why = "Anybody who reaches this open node could make it call any URL. Give it a \
                       root key, or use --closed.";
            return Err(Error::Conflict("open-node", why.to_owned()));
        }
        check(name, request).map_err(|why| Error::Invalid("bad-webhook", why))?;
        let old = settings.webhooks.get(name);
        if old.is_none() && settings.webhooks.len() >= MAX_WEBHOOKS {
            return Err(Error::Conflict(
                "too-many-webhooks",
                format!("There can be {MAX_WEBHOOKS} webhooks. Remove one first."),
            ));
        }
        let random = Secret::new(
            SECRET_PREFIX.to_owned() + &STANDARD.encode(clock::entropy().map_err(Error::internal)?),
        );
        let webhook = Webhook {
            url: request.url.clone(),
            secret: request
                .secret
                .as_ref()
                .or(old.map(|old| &old.secret))
                .cloned()
                .unwrap_or(random),
            bearer: request
                .token
                .clone()
                .or_else(|| old?.bearer.clone())
                .filter(|token| !token.reveal().is_empty()),
            max_waiting: request
                .max_waiting
                .or(old.map(|old| old.max_waiting))
                .unwrap_or(MAX_WAITING),
            dropped: old.map_or(0, |old| old.dropped),
            error: old.and_then(|old| old.error.clone()),
        };
        settings.webhooks.insert(name.to_owned(), webhook.clone());
        Ok(webhook)
    }

    /// Removes a webhook that no bucket uses. The events that wait for it are dropped.
    pub async fn remove_webhook(&self, name: &str) -> Result<(), Error> {
        let remove = |settings: &mut OwnerSettings| {
            let buckets = self.buckets.list("", "", usize::MAX)?;
            if let Some(bucket) = buckets.iter().find(|bucket| {
                bucket
                    .config
                    .events
                    .iter()
                    .any(|rule| rule.webhook_name() == name)
            }) {
                let why = format!(
                    "The bucket {} sends events to this webhook. Remove its rule first.",
                    bucket.name
                );
                return Err(Error::Conflict("webhook-in-use", why));
            }
            settings
                .webhooks
                .remove(name)
                .map(drop)
                .ok_or_else(|| unknown(name))
        };
        self.change_owner_settings(remove).await
    }

    /// Sets the number of a webhook's dropped events to zero.
    pub async fn reset_webhook(&self, name: &str) -> Result<(), Error> {
        self.change_webhook(name, |webhook| webhook.dropped = 0)
            .await
    }

    async fn change_webhook(&self, name: &str, change: impl Fn(&mut Webhook)) -> Result<(), Error> {
        self.change_owner_settings(|settings| {
            settings
                .webhooks
                .get_mut(name)
                .map(&change)
                .ok_or_else(|| unknown(name))
        })
        .await
    }

    /// The queues, according to this node.
    pub fn webhook_queues(&self) -> Result<Vec<WebhookResponse>, Error> {
        let mut queues = Vec::new();
        for (
            name,
            Webhook {
                max_waiting,
                dropped,
                error,
                ..
            },
        ) in self.owner_settings()?.webhooks
        {
            let waiting = self.store.waiting_events(self.buckets.owner, &name)?;
            let oldest = self
                .store
                .event_batches(self.buckets.owner, &name, 1)?
                .into_iter()
                .flat_map(|batch| batch.events)
                .next();
            let delay_seconds =
                oldest.map_or(0, |event| self.now().0.saturating_sub(event.time.0) / 1000);
            queues.push(WebhookResponse {
                name,
                waiting,
                max_waiting,
                delay_seconds,
                dropped,
                error,
            });
        }
        Ok(queues)
    }
}

/// Checks the rules of a bucket, and that these settings have their webhooks.
pub fn check_rules(settings: &OwnerSettings, rules: &[EventRule]) -> Result<(), Error> {
    EventRule::check_all(rules).map_err(|why| Error::Invalid("bad-settings", why))?;
    let Some(name) = rules
        .iter()
        .map(EventRule::webhook_name)
        .find(|name| !settings.webhooks.contains_key(*name))
    else {
        return Ok(());
    };
    Err(Error::Invalid(
        "no-webhook",
        format!(
            "There is no webhook {name}. An admin adds it with `gossip-cdn webhook set {name} \
             URL`."
        ),
    ))
}

fn check(
    name: &str,
    WebhookRequest {
        url,
        token,
        secret,
        max_waiting,
    }: &WebhookRequest,
) -> Result<(), String> {
    let is_plain =
        |text: &str| text.len() <= MAX_TEXT && text.bytes().all(|byte| byte.is_ascii_graphic());
    let is_url = url.parse::<http::Uri>().is_ok_and(|uri| {
        matches!(uri.scheme_str(), Some("http" | "https"))
            && uri
                .authority()
                .is_some_and(|authority| !authority.as_str().contains('@'))
    });
    if !is_webhook_name(name) {
        Err(
            "The name of a webhook must have 1 to 64 letters, digits, hyphens and underscores."
                .to_owned(),
        )
    } else if !is_url || !is_plain(url) {
        Err(
            "The URL of a webhook must begin with http:// or https://, and have no user name."
                .to_owned(),
        )
    } else if !token.iter().all(|token| is_plain(token.reveal())) {
        Err(format!(
            "A token must have at most {MAX_TEXT} characters of ASCII, and no spaces. Leave out \
             the word Bearer."
        ))
    } else if !secret
        .iter()
        .all(|secret| (24..=64).contains(&signing_key(secret).len()))
    {
        Err(format!(
            "The secret of a webhook must be {SECRET_PREFIX} followed by 24 to 64 bytes in base64."
        ))
    } else if *max_waiting == Some(0) {
        Err("max_waiting must be at least 1.".to_owned())
    } else {
        Ok(())
    }
}

/// The bytes in a secret; none if it is malformed.
fn signing_key(secret: &Secret) -> Vec<u8> {
    secret
        .reveal()
        .strip_prefix(SECRET_PREFIX)
        .and_then(|text| STANDARD.decode(text).ok())
        .unwrap_or_default()
}

fn unknown(name: &str) -> Error {
    Error::NotFound(
        "no-webhook",
        format!("There is no webhook {name}. `gossip-cdn webhook ls` lists them."),
    )
}
