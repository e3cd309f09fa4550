//! Reads the settings of the certificates for clients.

use std::path::PathBuf;

use awc::http::Uri;
use rustls::pki_types::DnsName;

use super::{ConfigError, NodeArgs, hosts};
use crate::acme::{self, AcmeSettings};

/// Returns the files of `--tls-cert` and `--tls-key`, which must be given together.
pub(super) fn certificate_files(
    args: &NodeArgs,
) -> Result<Option<(PathBuf, PathBuf)>, ConfigError> {
    match (&args.tls_cert, &args.tls_key) {
        (Some(certificate), Some(key)) => Ok(Some((certificate.clone(), key.clone()))),
        (None, None) => Ok(None),
        _ => Err(ConfigError(
            "--tls-cert and --tls-key must be used together: give both, or neither".into(),
        )),
    }
}

/// Returns the settings for obtaining certificates with ACME, or `None` if neither `--acme` nor
/// `--tls-name` is set.
pub(super) fn acme_settings(args: &NodeArgs) -> Result<Option<AcmeSettings>, ConfigError> {
    if !args.acme && args.tls_name.is_empty() {
        if args.acme_directory.is_some() {
            return Err(ConfigError(
                "--acme-directory requires --tls-name or --acme: give one of them".into(),
            ));
        }
        return Ok(None);
    }

    let mut names = Vec::new();
    for name in &args.tls_name {
        if DnsName::try_from(name.as_str()).is_err() {
            return Err(ConfigError(format!(
                "--tls-name {name:?} is not a host name: use one such as cdn.example.org"
            )));
        }
        names.push(hosts::normalize(name));
    }

    let directory = args.acme_directory.as_deref().unwrap_or(acme::DIRECTORY);
    let is_https = directory
        .parse::<Uri>()
        .is_ok_and(|url| url.scheme_str() == Some("https"));
    if !is_https {
        return Err(ConfigError(format!(
            "--acme-directory {directory:?} is not an https:// URL: use one such as {}",
            acme::DIRECTORY
        )));
    }
    Ok(Some(AcmeSettings {
        names,
        directory: directory.to_owned(),
    }))
}
