//! Parses and validates `--origin NAME=URL`, and reads that setting again from the configuration file.

use std::collections::BTreeMap;

use awc::http::Uri;
use gossip_cdn_protocol::model::member::is_base_url;
use rustls::pki_types::DnsName;

use super::flags::read_file;
use super::{ConfigError, NodeConfig, base, hosts};

/// The base URLs by their host names.
pub(super) fn read(values: &[String]) -> Result<BTreeMap<String, String>, ConfigError> {
    let mut origins = BTreeMap::new();
    for value in values {
        let refusal = |why: &str| ConfigError(format!("--origin: {why}"));
        let pair = value.split_once('=').filter(|(name, _)| DnsName::try_from(*name).is_ok());
        let (name, url) = pair.ok_or_else(|| refusal("expected NAME=URL, such as www.example.org=http://10.0.0.5:8080"))?;
        let url = base_url(url).map_err(|why| refusal(&format!("{name}: {why}")))?;
        if origins.insert(hosts::normal(name), url).is_some() {
            return Err(refusal(&format!("{name} has two origins; give only one")));
        }
    }
    Ok(origins)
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
    /// The origins that the configuration file names now; `None` if they do not come from a file.
    pub(crate) fn origins_in_file(&self) -> Option<Result<BTreeMap<String, String>, ConfigError>> {
        let origins = read_file(self.origins_file.as_ref()?).and_then(|file| read(&file.origin));
        Some(origins.map(|origins| Self { origins, ..self.clone() }).and_then(|config| hosts::check(&config).map(|()| config.origins)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_origin_is_a_name_and_a_base_url() {
        let read = |values: &str| read(&values.split(' ').map(str::to_owned).collect::<Vec<_>>());
        assert_eq!(read("WWW.a.org.=https://[::1]:8443/").unwrap(), [("www.a.org".to_owned(), "https://[::1]:8443".to_owned())].into());
        for wrong in ["http://b", "a=b", "a=http://b/c", "a=http://u:p@b", "a=http://b:99999", "a:80=http://b", "a=http://b A=http://c"] {
            assert!(read(wrong).is_err_and(|error| !error.0.contains("u:p")), "{wrong}");
        }
    }
}
