//! Shows the consequences of changes to a user, and gets their confirmation.

use awc::ClientResponse;
use gossip_cdn_schema::access::consequences::CONSEQUENCE;
use percent_encoding::percent_decode;

/// The user of a client, who learns what changes do.
pub trait Reviewer {
    /// Shows what a change has done, as phrases such as `grants public read access to photos/`.
    fn show(&self, consequences: &[String]);

    /// Returns whether a change may have these consequences, some of which it does not name.
    fn confirm(&self, consequences: &[String]) -> bool;
}

/// Returns the consequences in the headers of a response.
pub(crate) fn in_headers(response: &ClientResponse) -> Vec<String> {
    let values = response.headers().get_all(CONSEQUENCE);
    let decoded = values.map(|value| percent_decode(value.as_bytes()).decode_utf8_lossy());
    decoded.map(String::from).collect()
}
