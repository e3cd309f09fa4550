//! Checks the passwords of visitors, which come by HTTP Basic authentication (RFC 7617).

use std::net::IpAddr;

use actix_web::http::header::{self, HeaderMap};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use gossip_cdn_server::passwords::Passwords;

use crate::guards::Refusal;

/// Fails unless a request has one of these logins, which are written `USER:HASH`.
pub(crate) async fn check_login(
    passwords: &Passwords,
    logins: &[String],
    request: &HeaderMap,
    address: IpAddr,
) -> Result<(), Refusal> {
    let (user, password) = login_in(request).ok_or(Refusal::Password)?;
    for (_, hash) in logins
        .iter()
        .filter_map(|login| login.split_once(':'))
        .filter(|(name, _)| *name == user)
    {
        if passwords
            .check(&password, hash, address)
            .await
            .map_err(Refusal::Rate)?
        {
            return Ok(());
        }
    }
    Err(Refusal::Password)
}

/// The user and the password in a request.
fn login_in(request: &HeaderMap) -> Option<(String, String)> {
    let (scheme, encoded) = request
        .get(header::AUTHORIZATION)?
        .to_str()
        .ok()?
        .split_once(' ')?;
    let text = String::from_utf8(BASE64.decode(encoded.trim()).ok()?)
        .ok()
        .filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    text.split_once(':')
        .map(|(user, password)| (user.to_owned(), password.to_owned()))
}
