//! Parses and validates `--origin NAME=URL` and `--mirror NAME=URL`, and reads these settings again from the
//! configuration file.

use std::collections::BTreeMap;
use std::path::PathBuf;

use awc::http::Uri;
use gossip_cdn_cache::OriginConfig;
use gossip_cdn_protocol::model::member::is_base_url;
use rustls::pki_types::DnsName;

use super::flags::read_file;
use super::{ConfigError, NodeArgs, NodeConfig, base, hosts, stronger};

/// Where the origins of a node come from.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct OriginSources {
    /// The configuration file, which may change while the node runs.
    file: Option<PathBuf>,
    /// The values of `--origin`. If there are any, they replace that list in the file.
    origin: Vec<String>,
    /// The same for `--mirror`.
    mirror: Vec<String>,
}

impl OriginSources {
    pub(super) fn new(flags: &NodeArgs) -> Self {
        Self { file: flags.config.clone(), origin: flags.origin.clone(), mirror: flags.mirror.clone() }
    }

    /// The origins by their host names, if the file has those settings.
    pub(super) fn read(&self, file: &NodeArgs) -> Result<BTreeMap<String, OriginConfig>, ConfigError> {
        let mut origins = BTreeMap::new();
        for value in stronger(self.origin.clone(), file.origin.clone()) {
            add(&mut origins, &value, false)?;
        }
        for value in stronger(self.mirror.clone(), file.mirror.clone()) {
            add(&mut origins, &value, true)?;
        }
        Ok(origins)
    }
}

/// The flag that names such an origin.
pub(super) fn flag(is_mirror: bool) -> &'static str {
    if is_mirror { "--mirror" } else { "--origin" }
}

fn add(origins: &mut BTreeMap<String, OriginConfig>, value: &str, is_mirror: bool) -> Result<(), ConfigError> {
    let refusal = |why: &str| ConfigError(format!("{}: {why}", flag(is_mirror)));
    let pair = value.split_once('=').filter(|(name, _)| DnsName::try_from(*name).is_ok());
    let (name, url) = pair.ok_or_else(|| refusal("expected NAME=URL, such as www.example.org=http://10.0.0.5:8080"))?;
    let url = base_url(url).map_err(|why| refusal(&format!("{name}: {why}")))?;
    match origins.insert(hosts::normal(name), OriginConfig { url, is_mirror }) {
        Some(_) => Err(refusal(&format!("{name} has two origins; give only one"))),
        None => Ok(()),
    }
}

/// The error does not repeat the text, which may contain a password.
pub(super) fn base_url(text: &str) -> Result<String, &'static str> {
    let is_valid = |url: &String| is_base_url(url) && url.parse::<Uri>().is_ok_and(|url| has_valid_port(&url));
    Some(base(text)).filter(is_valid).ok_or("use a scheme, a host and perhaps a port, without a path, such as https://app.internal:8443")
}

fn has_valid_port(url: &Uri) -> bool {
    url.port().is_some() || url.authority().is_some_and(|authority| authority.as_str() == authority.host())
}

impl NodeConfig {
    /// The origins with the present contents of the configuration file; `None` if there is no such file.
    pub(crate) fn origins_in_file(&self) -> Option<Result<BTreeMap<String, OriginConfig>, ConfigError>> {
        let origins = read_file(self.origin_sources.file.as_ref()?).and_then(|file| self.origin_sources.read(&file));
        Some(origins.map(|origins| Self { origins, ..self.clone() }).and_then(|config| hosts::check(&config).map(|()| config.origins)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(origin: &str, mirror: &str) -> NodeArgs {
        let list = |values: &str| values.split_whitespace().map(str::to_owned).collect();
        NodeArgs { origin: list(origin), mirror: list(mirror), ..NodeArgs::default() }
    }

    #[test]
    fn an_origin_is_a_name_and_a_base_url() {
        let read = |values: &str| OriginSources::default().read(&settings(values, ""));
        let config = OriginConfig { url: "https://[::1]:8443".into(), is_mirror: false };
        assert_eq!(read("WWW.a.org.=https://[::1]:8443/").unwrap(), [("www.a.org".to_owned(), config)].into());
        for wrong in ["http://b", "a=b", "a=http://b/c", "a=http://u:p@b", "a=http://b:99999", "a:80=http://b", "a=http://b A=http://c"] {
            assert!(read(wrong).is_err_and(|error| !error.0.contains("u:p")), "{wrong}");
        }
    }

    #[test]
    fn a_flag_replaces_only_its_own_list_in_the_file_and_a_name_is_in_one_list() {
        let sources = OriginSources::new(&settings("a=http://x", ""));
        let origins = sources.read(&settings("b=http://x", "c=http://x")).unwrap();
        assert_eq!(Vec::from_iter(origins.iter().map(|(name, config)| (name.as_str(), config.is_mirror))), [("a", false), ("c", true)]);
        assert!(sources.read(&settings("", "a=http://x")).is_err_and(|error| error.0.starts_with("--mirror: a has two origins")));
    }
}
