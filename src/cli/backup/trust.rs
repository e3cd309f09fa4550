//! Decides whether a generation comes from the user's own network.
//!
//! Whoever can write to the other S3 server, and knows the public key, can store a backup there
//! that decrypts. A node that is restored from it would serve the forger's files, and accept the
//! forger's keys. A folder is private, so it is trusted unless the user gives a fingerprint.

use gossip_cdn_model::admission::NetworkSecret;

use super::generation::Generation;
use super::place::Place;
use crate::credentials::local_node;
use crate::error::CommandError;
use crate::screen::Screen;

/// Fails unless the generation's signer has the `expected` fingerprint. If none is expected, a
/// folder is trusted. At another S3 server, the signer must then fit the configured network secret,
/// or the user must confirm it.
pub(super) fn check(
    screen: &Screen,
    place: &Place,
    generation: &Generation,
    expected: Option<&str>,
) -> Result<(), CommandError> {
    let number = generation.summary.number;
    let fingerprint = generation.signer.fingerprint();
    if let Some(expected) = expected {
        if expected.eq_ignore_ascii_case(&fingerprint) {
            return Ok(());
        }
        return Err(CommandError::Failed(format!(
            "generation {number} may be forged: its signer has another fingerprint. Look for \
             yours in `gossip-cdn backup ls`, and choose that generation with --at"
        )));
    }
    if matches!(place, Place::Folder(_)) {
        return Ok(());
    }

    let why = match local_node::secret().map(|text| text.parse::<NetworkSecret>()) {
        Some(Ok(secret)) if generation.signer.belongs_to(&secret) => return Ok(()),
        Some(Ok(_)) => "its signer does not fit the configured network secret",
        Some(Err(_)) => "the configured network secret is invalid",
        None => "no network secret was found to check its signer",
    };
    let question = format!(
        "Generation {number} may be forged: {why}. Did your own runs of `gossip-cdn backup` print \
         the fingerprint {fingerprint}?"
    );
    if screen.confirm(&question) {
        return Ok(());
    }
    Err(CommandError::Failed(format!(
        "generation {number} may be forged: {why}. Set GOSSIP_CDN_SECRET to the secret that your \
         network had then, or add --fingerprint with the value that your own runs have printed"
    )))
}
