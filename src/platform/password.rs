//! Hashes the passwords of sites and links with Argon2id (RFC 9106), in the PHC string format.
//!
//! A hash may come from a publisher who is no admin. So only one set of costs is accepted.

use std::io;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use crate::clock::random_bytes;

/// The least costs that OWASP recommends: 19 MiB, and two passes.
const PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";
const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;

/// Turns `USER:PASSWORD` into `USER:HASH`. A login that is hashed already stays as it is. It takes
/// about 30 ms.
///
/// Fails if either part is empty. The error does not repeat the login.
pub fn hash_login(login: &str) -> io::Result<String> {
    let parts = login
        .split_once(':')
        .filter(|(user, password)| !user.is_empty() && !password.is_empty());
    let (user, password) =
        parts.ok_or_else(|| io::Error::other("write a login as USER:PASSWORD"))?;
    if parse(password).is_some() {
        return Ok(login.to_owned());
    }
    Ok(format!("{user}:{}", hash(password)?))
}

/// Hashes a password with a random salt. It takes about 30 ms.
pub fn hash(password: &str) -> io::Result<String> {
    let salt: [u8; 16] = random_bytes().map_err(io::Error::other)?;
    let hash =
        derive(password, &salt).ok_or_else(|| io::Error::other("the password cannot be hashed"))?;
    Ok(format!(
        "{PREFIX}{}${}",
        BASE64.encode(salt),
        BASE64.encode(hash)
    ))
}

/// Whether a password is the one that was hashed. It takes about 30 ms.
pub fn verify(password: &str, hash: &str) -> bool {
    // This type is compared in constant time.
    parse(hash).is_some_and(|(salt, hash)| {
        derive(password, &salt).is_some_and(|found| blake3::Hash::from(found) == hash)
    })
}

/// A number that is equal for equal texts, and from which a password in the text is slow to guess.
/// It takes about 30 ms.
pub fn fingerprint(text: &str) -> Option<u64> {
    Some(u64::from_be_bytes(
        *derive(text, b"gossip-cdn fingerprint")?.first_chunk()?,
    ))
}

/// The salt and the output in a hash.
fn parse(hash: &str) -> Option<(Vec<u8>, [u8; 32])> {
    let (salt, output) = hash.strip_prefix(PREFIX)?.split_once('$')?;
    Some((
        BASE64.decode(salt).ok()?,
        BASE64.decode(output).ok()?.try_into().ok()?,
    ))
}

fn derive(password: &str, salt: &[u8]) -> Option<[u8; 32]> {
    let mut output = [0; 32];
    let argon2 = Argon2::new(
        Algorithm::Argon2id,
        Version::V0x13,
        Params::new(MEMORY_KIB, PASSES, 1, None).ok()?,
    );
    argon2
        .hash_password_into(password.as_bytes(), salt, &mut output)
        .ok()?;
    Some(output)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_login_is_hashed_once_and_only_its_password_matches() {
        let login = hash_login("team:a:b").unwrap();
        let hash = login.strip_prefix("team:").unwrap();
        assert!(
            verify("a:b", hash)
                && !verify("a", hash)
                && !verify(hash, hash)
                && !verify("a:b", "a:b")
        );
        assert!(hash_login(&login).unwrap() == login && hash_login("team:a:b").unwrap() != login);
        assert!(!verify("a:b", &hash.replace("m=19456", "m=8")));
        assert!(
            ["team", "team:", ":a"]
                .iter()
                .all(|login| hash_login(login).is_err())
        );
    }
}
