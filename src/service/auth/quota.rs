//! Enforces upload quotas, which limit how many bytes a key or key pair may upload in total.
//!
//! An upload is aborted as soon as it exceeds the quota that remained when it began. A finished upload is deducted from
//! the quota before it becomes visible, so concurrent uploads to one node cannot exceed the quota together.

use gossip_cdn_protocol::model::grant::KeyId;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerEntry, LedgerError};

use super::Principal;
use crate::{Error, Service};

/// Counts the bytes of one request against its key.
pub struct UploadQuota {
    /// The client's key, if it limits bytes.
    key: Option<KeyId>,
    /// Bytes that were left when the request began.
    left: u64,
    /// Bytes that the request has brought.
    taken: u64,
}

impl UploadQuota {
    /// Begins the count. Refuses a request that has announced too many bytes.
    pub async fn of(principal: &Principal, service: &Service, announced: u64) -> Result<Self, Error> {
        let key = principal.issued_key().filter(|key| key.bytes.is_some()).map(|key| key.id);
        let left = match key {
            Some(key) => service.driver.look(move |node, _| node.ledger().entry(key).map_or(Some(0), LedgerEntry::bytes_left)).await?,
            None => None,
        };
        let quota = Self { key, left: left.unwrap_or(u64::MAX), taken: 0 };
        quota.check(announced).map(|()| quota)
    }

    /// Counts a chunk and passes it on.
    pub fn take<B: AsRef<[u8]>>(&mut self, chunk: B) -> Result<B, Error> {
        self.taken = self.taken.saturating_add(chunk.as_ref().len() as u64);
        self.check(self.taken).map(|()| chunk)
    }

    /// Enters the counted bytes into the ledger.
    pub async fn charge(self, service: &Service) -> Result<(), Error> {
        let Some(key) = self.key else { return Ok(()) };
        Ok(service.driver.change_ledger(LedgerChange::Charge(key, self.taken)).await??)
    }

    fn check(&self, bytes: u64) -> Result<(), Error> {
        if bytes > self.left { Err(LedgerError::Spent(self.left).into()) } else { Ok(()) }
    }
}
