//! The bytes that a client may still upload.
//!
//! An upload ends as soon as it is too large for what its grant had left when it began. The core counts it before it is
//! published, so uploads to one node at the same time cannot exceed the limit together.

use actix_web::HttpRequest;
use gossip_cdn_protocol::grant::Grant;
use gossip_cdn_protocol::grant::ledger::{LedgerChange, LedgerFault};

use crate::http::Context;
use crate::http::errors::Fault;

/// The count of one request.
pub(crate) struct Allowance {
    /// The client's grant, if it limits bytes.
    grant: Option<Grant>,
    /// Bytes that were left when the request began.
    left: u64,
    /// Bytes that the request has brought.
    taken: u64,
}

impl Allowance {
    /// Begins the count. Refuses a request that has announced too many bytes.
    pub(crate) async fn of(request: &HttpRequest, context: &Context, announced: u64) -> Result<Self, Fault> {
        let grant = super::grant_of(request).filter(|grant| grant.bytes.is_some());
        let left = match grant {
            Some(grant) => context.driver.look(move |node, _| node.ledger().bytes_left(&grant)).await?,
            None => None,
        };
        let allowance = Self { grant, left: left.unwrap_or(u64::MAX), taken: 0 };
        allowance.check(announced).map(|()| allowance)
    }

    /// Counts a chunk and passes it on.
    pub(crate) fn take<B: AsRef<[u8]>>(&mut self, chunk: B) -> Result<B, Fault> {
        self.taken = self.taken.saturating_add(chunk.as_ref().len() as u64);
        self.check(self.taken).map(|()| chunk)
    }

    /// Enters the counted bytes into the ledger.
    pub(crate) async fn charge(self, context: &Context) -> Result<(), Fault> {
        let Some(grant) = self.grant else { return Ok(()) };
        Ok(context.driver.change_ledger(LedgerChange::Charge(grant, self.taken)).await??)
    }

    fn check(&self, bytes: u64) -> Result<(), Fault> {
        if bytes > self.left { Err(LedgerFault::Spent(self.left).into()) } else { Ok(()) }
    }
}
