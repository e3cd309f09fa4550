//! Checks the passwords of visitors, which come by HTTP Basic authentication (RFC 7617).

use std::net::IpAddr;
use std::time::Duration;

use actix_web::http::header::{self, HeaderMap};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD as BASE64;
use gossip_cdn_server::passwords::Passwords;

/// Returns whether `headers` have the user name and the password of one of `logins`, which have
/// the form `USER:HASH`. If `address` may not try a password now, the error is the time to wait.
pub(crate) async fn has_valid_login(
    passwords: &Passwords,
    logins: &[String],
    headers: &HeaderMap,
    address: IpAddr,
) -> Result<bool, Duration> {
    let Some((user, password)) = basic_credentials(headers) else {
        return Ok(false);
    };
    for login in logins {
        if let Some((login_user, hash)) = login.split_once(':')
            && login_user == user
            && passwords.check(&password, hash, address).await?
        {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Returns the user name and the password in an `Authorization: Basic` header.
fn basic_credentials(headers: &HeaderMap) -> Option<(String, String)> {
    let authorization = headers.get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, encoded) = authorization.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return None;
    }
    let decoded = BASE64.decode(encoded.trim()).ok()?;
    let (user, password) = str::from_utf8(&decoded).ok()?.split_once(':')?;
    Some((user.to_owned(), password.to_owned()))
}
