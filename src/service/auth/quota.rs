//! Enforces upload quotas, which limit how many bytes a token or key pair may upload in total.
//!
//! An upload is aborted as soon as it exceeds the quota that remained when it began. A finished upload is deducted from
//! the quota before it becomes visible, so concurrent uploads to one node cannot exceed the quota together.

use gossip_cdn_protocol::model::grant::Grant;
use gossip_cdn_protocol::model::grant::ledger::{LedgerChange, LedgerError};

use super::Principal;
use crate::{Error, Service};

/// Counts the bytes of one request against its grant.
pub struct UploadQuota {
    /// The client's grant, if it limits bytes.
    grant: Option<Grant>,
    /// Bytes that were left when the request began.
    left: u64,
    /// Bytes that the request has brought.
    taken: u64,
}

impl UploadQuota {
    /// Begins the count. Refuses a request that has announced too many bytes.
    pub async fn of(principal: &Principal, service: &Service, announced: u64) -> Result<Self, Error> {
        let grant = principal.grant().filter(|grant| grant.bytes.is_some());
        let left = match grant {
            Some(grant) => service.driver.look(move |node, _| node.ledger().bytes_left(&grant)).await?,
            None => None,
        };
        let quota = Self { grant, left: left.unwrap_or(u64::MAX), taken: 0 };
        quota.check(announced).map(|()| quota)
    }

    /// Counts a chunk and passes it on.
    pub fn take<B: AsRef<[u8]>>(&mut self, chunk: B) -> Result<B, Error> {
        self.taken = self.taken.saturating_add(chunk.as_ref().len() as u64);
        self.check(self.taken).map(|()| chunk)
    }

    /// Enters the counted bytes into the ledger.
    pub async fn charge(self, service: &Service) -> Result<(), Error> {
        let Some(grant) = self.grant else { return Ok(()) };
        Ok(service.driver.change_ledger(LedgerChange::Charge(grant, self.taken)).await??)
    }

    fn check(&self, bytes: u64) -> Result<(), Error> {
        if bytes > self.left { Err(LedgerError::Spent(self.left).into()) } else { Ok(()) }
    }
}
