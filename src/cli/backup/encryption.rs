//! Encrypts and decrypts the objects at another S3 server with age (age-encryption.org/v1). A build
//! without the feature `remote-backup` refuses to.

#[cfg(feature = "remote-backup")]
pub(super) use self::with_age::{
    decrypt, decrypt_with_passphrase, encrypt, encrypt_with_passphrase,
};
#[cfg(not(feature = "remote-backup"))]
pub(super) use self::without_age::{
    decrypt, decrypt_with_passphrase, encrypt, encrypt_with_passphrase,
};

#[cfg(feature = "remote-backup")]
mod with_age {
    use std::io::{self, Read as _, Write as _};

    use age::{Identity, IdentityFile, Recipient, pq, scrypt, x25519};
    use bytes::Bytes;

    use crate::error::CommandError;

    /// The cost of scrypt, as a power of two. The passphrase is random, so it needs no stretching.
    const WORK_FACTOR: u8 = 1;

    /// Encrypts `plain` for each of these public keys. Fails if there is none, or one is invalid.
    pub(crate) fn encrypt(recipients: &[String], plain: &[u8]) -> Result<Bytes, CommandError> {
        let parsed: Option<Vec<_>> = recipients.iter().map(|key| parse_recipient(key)).collect();
        match parsed {
            Some(recipients) if !recipients.is_empty() => encrypt_for(&recipients, plain),
            Some(_) | None => Err(CommandError::Usage(
                "add --recipient with a public key (age1...), which `age-keygen` prints".to_owned(),
            )),
        }
    }

    /// Decrypts an object with the private keys in the text of an identity file. Returns `None` if
    /// the object is damaged, or was encrypted for another key.
    pub(crate) fn decrypt(
        identities: &str,
        encrypted: &[u8],
    ) -> Result<Option<Vec<u8>>, CommandError> {
        let keys = IdentityFile::from_buffer(identities.as_bytes())
            .and_then(|file| file.into_identities().map_err(io::Error::other))
            .map_err(|error| CommandError::Failed(format!("cannot use --identity: {error}")))?;
        let keys: Vec<_> = keys.iter().map(|key| &**key as &dyn Identity).collect();
        Ok(decrypt_with(&keys, encrypted))
    }

    pub(crate) fn encrypt_with_passphrase(
        passphrase: &str,
        plain: &[u8],
    ) -> Result<Bytes, CommandError> {
        let mut recipient = scrypt::Recipient::new(passphrase.into());
        recipient.set_work_factor(WORK_FACTOR);
        encrypt_for(&[Box::new(recipient)], plain)
    }

    /// Returns `None` if the object is damaged, or was encrypted with another passphrase.
    pub(crate) fn decrypt_with_passphrase(passphrase: &str, encrypted: &[u8]) -> Option<Vec<u8>> {
        let mut identity = scrypt::Identity::new(passphrase.into());
        identity.set_max_work_factor(WORK_FACTOR);
        decrypt_with(&[&identity], encrypted)
    }

    /// Parses a classic or a post-quantum public key.
    #[expect(deprecated, reason = "age-keygen still makes classic keys by default")]
    fn parse_recipient(key: &str) -> Option<Box<dyn Recipient>> {
        match key.parse::<x25519::Recipient>() {
            Ok(classic) => Some(Box::new(classic)),
            Err(_) => Some(Box::new(key.parse::<pq::Recipient>().ok()?)),
        }
    }

    /// Encrypts `plain` so that each of the `recipients` can decrypt it.
    fn encrypt_for(recipients: &[Box<dyn Recipient>], plain: &[u8]) -> Result<Bytes, CommandError> {
        let failed = |error| CommandError::Failed(format!("cannot encrypt the backup: {error}"));
        let encryptor = age::Encryptor::with_recipients(recipients.iter().map(Box::as_ref))
            .map_err(|error| failed(io::Error::other(error)))?;
        let mut writer = encryptor.wrap_output(Vec::new()).map_err(failed)?;
        writer.write_all(plain).map_err(failed)?;
        writer.finish().map(Bytes::from).map_err(failed)
    }

    /// Decrypts an object with any of the `identities`. Returns `None` if none fits, or the object
    /// is damaged.
    fn decrypt_with(identities: &[&dyn Identity], encrypted: &[u8]) -> Option<Vec<u8>> {
        let decryptor = age::Decryptor::new_buffered(encrypted).ok()?;
        let mut reader = decryptor.decrypt(identities.iter().copied()).ok()?;
        let mut plain = Vec::new();
        reader.read_to_end(&mut plain).ok()?;
        Some(plain)
    }
}

#[cfg(not(feature = "remote-backup"))]
mod without_age {
    use bytes::Bytes;

    use crate::error::CommandError;

    pub(crate) fn encrypt(_: &[String], _: &[u8]) -> Result<Bytes, CommandError> {
        Err(not_built())
    }

    pub(crate) fn decrypt(_: &str, _: &[u8]) -> Result<Option<Vec<u8>>, CommandError> {
        Err(not_built())
    }

    pub(crate) fn encrypt_with_passphrase(_: &str, _: &[u8]) -> Result<Bytes, CommandError> {
        Err(not_built())
    }

    pub(crate) fn decrypt_with_passphrase(_: &str, _: &[u8]) -> Option<Vec<u8>> {
        None
    }

    fn not_built() -> CommandError {
        CommandError::Usage(
            "this build has no backups at S3 servers: build the program with `--features \
             remote-backup`"
                .to_owned(),
        )
    }
}
