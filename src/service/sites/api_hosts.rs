//! The host names of the APIs and the console, and how they and the names of sites exclude each
//! other (proposal 0050).
//!
//! 1. A node has the names of its configuration, and those that are declared in its owner's
//!    settings.
//! 2. A node with a site refuses all other names. Until then, it notes in the owner's settings
//!    which of them clients use with a valid key.
//! 3. No site gets a further name while such a name is neither declared nor given up. Using a name
//!    never declares it.
//! 4. The names below a name of the API are those of buckets, so no site gets one.

use std::time::Duration;

use gossip_cdn_protocol::model::owner::hosts::{ApiHosts, MAX_HOSTS};
use gossip_cdn_schema::site::admin::HostsChange;
use gossip_cdn_server::guard::normal;
use tokio::time::{sleep, timeout};

use crate::admin::consequences::Consent;
use crate::{Error, Service};

/// How long the first response under a new name waits for the name to be saved. The wait is
/// bounded, because the response must not depend on a majority.
const SAVE_WAIT: Duration = Duration::from_secs(2);
/// The pause between further attempts to save a name.
const SAVE_PAUSE: Duration = Duration::from_secs(2);
/// The longest name in DNS.
const MAX_NAME: usize = 253;

impl Service {
    /// Returns the API's host names in this node's copy of the owner's settings, together with the
    /// undeclared names that clients have used at this node, and that it has yet to save.
    pub fn api_hosts(&self) -> Result<ApiHosts, Error> {
        let unsaved = self.sites.unsaved_hosts.lock().clone();
        let mut hosts = self.owner_settings()?.hosts;
        hosts.merge(&unsaved);
        Ok(hosts)
    }

    /// Adds and removes host names of the API, atomically.
    pub async fn change_api_hosts(
        &self,
        consent: &Consent,
        change: &HostsChange,
    ) -> Result<(), Error> {
        self.catch_up_on_sites().await?;
        // Save the names that clients have used first, so that the change also applies to those.
        self.save_used_hosts().await?;
        self.change_owner_settings(consent, |settings| {
            self.edit_api_hosts(&mut settings.hosts, change)
        })
        .await?;
        Ok(self.refresh_sites()?)
    }

    /// Checks a change of the API's host names, and applies it to `hosts`. Stores nothing.
    pub fn edit_api_hosts(&self, hosts: &mut ApiHosts, change: &HostsChange) -> Result<(), Error> {
        for name in change.remove.iter().map(|name| normal(name)) {
            let was_removed =
                hosts.declared.remove(&name).is_some() || hosts.used.remove(&name).is_some();
            if !was_removed {
                let why = format!(
                    "The network has no host name {name:?}. A name in a node's configuration has \
                     to be removed there."
                );
                return Err(Error::NotFound("no-host", why));
            }
        }

        let added: Vec<String> = change
            .add
            .iter()
            .map(|name| normal(name))
            .filter(|name| !hosts.declared.contains_key(name))
            .collect();
        if hosts.declared.len() + added.len() > MAX_HOSTS {
            return Err(Error::Conflict(
                "too-many-hosts",
                format!("The API can have {MAX_HOSTS} host names. Remove one first."),
            ));
        }

        // `used` holds only undeclared names.
        hosts.used.retain(|name, _| !added.contains(name));
        for name in added {
            self.check_new_api_name(hosts, &name)?;
            hosts.declared.insert(name, self.now());
        }
        Ok(())
    }

    /// Records that a client has used the undeclared host name `name` with the valid key `key_id`.
    /// If that is new, waits a moment for it to be saved in the owner's settings.
    pub async fn note_used_host(&self, name: &str, key_id: &str) {
        if !is_valid_name(name) {
            return;
        }
        let should_record = self.sites.table.read().hosts.would_note(name, key_id);
        if !should_record {
            return;
        }
        {
            // Another request may already be saving it.
            let mut unsaved = self.sites.unsaved_hosts.lock();
            if !unsaved.would_note(name, key_id) {
                return;
            }
            unsaved.note_use(name, key_id);
        }

        let result = timeout(SAVE_WAIT, self.save_used_hosts()).await;
        let is_saved = matches!(result, Ok(Ok(())));
        if !is_saved {
            tracing::debug!(name, "a used host name will be saved later");
        }
    }

    /// Periodically saves the undeclared host names under which clients have used the API, in case
    /// saving them failed during the request. Never returns.
    pub(super) async fn keep_saving_used_hosts(&self) {
        loop {
            sleep(SAVE_PAUSE).await;
            if let Err(error) = self.save_used_hosts().await {
                tracing::debug!(?error, "cannot save the used host names yet");
            }
        }
    }

    /// Saves the used host names that this node has recorded in memory into the owner's settings.
    async fn save_used_hosts(&self) -> Result<(), Error> {
        let unsaved_hosts = &self.sites.unsaved_hosts;
        let snapshot = unsaved_hosts.lock().clone();
        if snapshot.used.is_empty() {
            return Ok(());
        }

        self.change_owner_settings(&Consent::by_node(), |settings| {
            // This reads the current names and not the snapshot. Another attempt may have saved a
            // name meanwhile, and an admin may have removed it since.
            settings.hosts.merge(&unsaved_hosts.lock());
            Ok(())
        })
        .await?;
        self.refresh_sites()?;

        unsaved_hosts
            .lock()
            .used
            .retain(|name, _| !snapshot.used.contains_key(name));
        Ok(())
    }

    /// Returns the API's host names: those of this node's configuration, and the declared ones in
    /// `hosts`.
    pub(super) fn api_names_with(&self, hosts: &ApiHosts) -> Vec<String> {
        self.settings
            .own_names
            .iter()
            .chain(hosts.declared.keys())
            .cloned()
            .collect()
    }

    /// Fails if clients would lose the API when a site gets `domain`: the domain overlaps a name of
    /// the API, or clients use undeclared names, which a node with a site refuses.
    pub(super) fn check_api_keeps_its_names(
        &self,
        hosts: &ApiHosts,
        domain: &str,
    ) -> Result<(), Error> {
        let api_names = self.api_names_with(hosts);
        if captures_api(domain, &api_names) || api_names.iter().any(|name| is_below(domain, name)) {
            let why = format!(
                "{domain} is or covers a name of the node's own API, or that of a bucket below \
                 one. `gossip-cdn host ls` lists them. Choose another name."
            );
            return Err(Error::Conflict("domain-taken", why));
        }
        if hosts.used.is_empty() {
            return Ok(());
        }
        let names = Vec::from_iter(hosts.used.keys().map(String::as_str)).join(" ");
        let why = format!(
            "This site would cut off the clients that use the API under an undeclared host name. \
             Run `gossip-cdn host add {names}` first, or add to `hosts` in the setup file. If a \
             name is no longer needed, give it up with `gossip-cdn host rm`."
        );
        Err(Error::Conflict("undeclared-host", why))
    }

    /// Fails if the API cannot get the host name `name`: it is not valid, it overlaps the domain of
    /// a site, or clients use an undeclared name below it.
    fn check_new_api_name(&self, hosts: &ApiHosts, name: &str) -> Result<(), Error> {
        if !is_valid_name(name) {
            let why = format!(
                "{name:?} is not a host name. Give one such as s3.example.org, without a port or \
                 a wildcard."
            );
            return Err(Error::Invalid("bad-host", why));
        }
        for site in self.sites.all() {
            let overlapping = site
                .settings
                .names()
                .find(|domain| covers(domain, name) || is_below(domain, name));
            if let Some(domain) = overlapping {
                let why = format!(
                    "The site {} has {domain}, so the API cannot have {name}. Choose another \
                     name, or change the site.",
                    site.name
                );
                return Err(Error::Conflict("domain-taken", why));
            }
        }
        if let Some(used) = hosts.used.keys().find(|used| is_below(used, name)) {
            let why = format!(
                "Clients use {used}, which would become the name of a bucket below {name}. Add \
                 both names."
            );
            return Err(Error::Conflict("undeclared-host", why));
        }
        Ok(())
    }
}

/// Returns whether a site with this domain would receive requests that are meant for the API. That
/// is so for an IP address, `localhost`, a domain that matches one of `api_names`, and a wildcard
/// for the buckets below one of them.
pub(super) fn captures_api(domain: &str, api_names: &[String]) -> bool {
    // Browsers treat any name that ends in a number as an IP address.
    let last_label = domain.rsplit('.').next().unwrap_or(domain);
    let is_address = last_label.bytes().all(|byte| byte.is_ascii_digit());
    if is_address || domain == "localhost" {
        return true;
    }
    if api_names.iter().any(|name| covers(domain, name)) {
        return true;
    }
    match domain.strip_prefix("*.") {
        // The names below `localhost` are free for trying out sites.
        None | Some("localhost") => false,
        Some(parent) => api_names.iter().any(|name| name == parent),
    }
}

/// Returns whether `domain` matches `host`. A leading `*` in the domain matches exactly one label.
fn covers(domain: &str, host: &str) -> bool {
    let Some(domain_parent) = domain.strip_prefix("*.") else {
        return domain == host;
    };
    host.split_once('.')
        .is_some_and(|(_label, host_parent)| host_parent == domain_parent)
}

/// Returns whether `name` has the form `BUCKET.api_name`. The names below `localhost` do not count,
/// because they are free for trying out sites.
fn is_below(name: &str, api_name: &str) -> bool {
    api_name != "localhost"
        && name
            .strip_suffix(api_name)
            .is_some_and(|labels| labels.ends_with('.'))
}

/// Returns whether `name` is a valid DNS name in lowercase. Error messages put such names into a
/// command, so no label may begin with a hyphen like a flag.
fn is_valid_name(name: &str) -> bool {
    let is_allowed = |byte: u8| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-' | b'_');
    let is_label =
        |label: &str| !label.is_empty() && !label.starts_with('-') && label.bytes().all(is_allowed);
    name.len() <= MAX_NAME && name.split('.').all(is_label)
}
