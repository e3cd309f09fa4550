//! Hashes the passwords of sites and links with Argon2id (RFC 9106), in the PHC string format.
//!
//! A hash may come from a publisher who is no admin. So only one set of costs is accepted.

use std::io;

use argon2::{Algorithm, Argon2, Params, Version};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD_NO_PAD as BASE64;

use crate::clock::random_bytes;

/// The beginning of every hash. It names the lowest costs that OWASP recommends: 19 MiB, and two
/// passes.
const PREFIX: &str = "$argon2id$v=19$m=19456,t=2,p=1$";
const MEMORY_KIB: u32 = 19_456;
const PASSES: u32 = 2;

/// Turns `USER:PASSWORD` into `USER:HASH`. A login that is already hashed is returned unchanged.
/// Hashing takes about 30 ms.
///
/// Fails if the user or the password is empty. The error does not repeat the login.
pub fn hash_login(login: &str) -> io::Result<String> {
    let (user, password) = login.split_once(':').unwrap_or_default();
    if user.is_empty() || password.is_empty() {
        return Err(io::Error::other("write a login as USER:PASSWORD"));
    }
    let is_hashed = parse_hash(password).is_some();
    if is_hashed {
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

/// Returns whether `hash` was made from `password`. This takes about 30 ms.
pub fn verify(password: &str, hash: &str) -> bool {
    let Some((salt, expected)) = parse_hash(hash) else {
        return false;
    };
    let Some(actual) = derive(password, &salt) else {
        return false;
    };
    // `blake3::Hash` is used only because it compares in constant time.
    blake3::Hash::from(actual) == expected
}

/// Returns a fingerprint that is equal for equal texts. It is computed with Argon2id, so that a
/// password in `text` is slow to guess from it. This takes about 30 ms.
pub fn fingerprint(text: &str) -> Option<u64> {
    let output = derive(text, b"gossip-cdn fingerprint")?;
    Some(u64::from_be_bytes(*output.first_chunk()?))
}

/// Splits a hash into its salt and the output of Argon2id. Returns `None` if it is malformed or has
/// other costs.
fn parse_hash(hash: &str) -> Option<(Vec<u8>, [u8; 32])> {
    let (salt, output) = hash.strip_prefix(PREFIX)?.split_once('$')?;
    let salt = BASE64.decode(salt).ok()?;
    let output = BASE64.decode(output).ok()?;
    Some((salt, output.try_into().ok()?))
}

/// Runs Argon2id on a password and a salt. Returns `None` if Argon2id refuses them.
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
