//! Wire messages that bring the bytes of a new block to the nodes that are to keep it (proposal
//! 0078).
//!
//! The core has no bytes. Whoever makes one of these calls sends the bytes after the message.
//! Whoever receives one verifies and stores them, before the core sees the message.

use serde::{Deserialize, Serialize};
use uuid::Uuid;

use super::{BodyError, Request, Rules, at_most};
use crate::log::outcome::RequestId;
use crate::model::blocks::Block;
use crate::model::horizon::Horizon;
use crate::model::ids::ContentHash;
use crate::model::layout::code::Piece;
use crate::model::version::Malformed;

/// Most pieces in one call.
pub const MAX_PUSHED: usize = 64;
/// The largest block that a call may name, in bytes: twice the largest that an upload makes.
const MAX_BLOCK: u64 = 2 << 30;

/// A piece of a block that the receiver of a call is to keep.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushedPiece {
    /// The block.
    pub hash: ContentHash,
    /// The block's length in bytes.
    pub size: u64,
    /// The whole block, or one of its shards.
    pub piece: Piece,
    /// Whether the bytes come with the call. If not, the receiver may have them already.
    pub has_bytes: bool,
}

/// Brings the blocks of plain writes, whose records are about to follow. The receiver keeps them
/// for a moment, and for good once a record names them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PushRequest {
    /// Whole blocks.
    pub pieces: Vec<PushedPiece>,
}

/// Brings the pieces of writes that are about to be ordered, and asks the receiver to pin them. The
/// answer comes when the pins are durable.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinRequest {
    /// The log that is to decide the writes.
    #[serde(rename = "h")]
    pub log: Uuid,
    /// The pins.
    pub pins: Vec<WantedPin>,
}

/// One pin of a [`PinRequest`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct WantedPin {
    /// The request that will name the block.
    pub request: RequestId,
    /// The period of that request.
    pub period: u64,
    /// What the receiver is to keep of the block.
    pub piece: PushedPiece,
}

/// The answer to a [`PinRequest`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PinAnswer {
    /// One for each pin, in the same order.
    pub states: Vec<PinState>,
}

/// The state of a requested pin.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PinState {
    /// The pin and this piece are durable. Instead of a shard, the receiver may have had another
    /// shard of the same code, or the whole block.
    Held(Piece),
    /// The receiver lacks the bytes.
    Absent,
    /// The receiver has no room for the bytes.
    NoRoom,
    /// The receiver cannot take this pin now.
    Failed,
}

impl PushedPiece {
    /// Describes a piece of `block`. `has_bytes` says whether its bytes follow the message.
    pub fn new(block: Block, piece: Piece, has_bytes: bool) -> Self {
        Self {
            hash: block.hash,
            size: block.size,
            piece,
            has_bytes,
        }
    }

    /// Returns the hash and the size of the block.
    pub fn block(self) -> Block {
        Block {
            hash: self.hash,
            size: self.size,
        }
    }
}

impl Request {
    /// Returns the pieces that this call is about, in the order in which their bytes follow it.
    pub fn pieces(&self) -> Vec<PushedPiece> {
        if let Self::Pin(request) = self {
            request.pins.iter().map(|pin| pin.piece).collect()
        } else if let Self::Push(request) = self {
            request.pieces.clone()
        } else {
            Vec::new()
        }
    }

    /// Returns mutable references to the [`Self::pieces`], so that the caller can change their
    /// `has_bytes`.
    pub fn pieces_mut(&mut self) -> Vec<&mut PushedPiece> {
        if let Self::Pin(request) = self {
            request.pins.iter_mut().map(|pin| &mut pin.piece).collect()
        } else if let Self::Push(request) = self {
            request.pieces.iter_mut().collect()
        } else {
            Vec::new()
        }
    }
}

impl Rules for PushedPiece {
    fn validate(&self, _: Horizon) -> Result<(), BodyError> {
        if self.size > MAX_BLOCK {
            Err(Malformed::TooLarge.into())
        } else {
            Ok(())
        }
    }
}

impl Rules for PushRequest {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.pieces.len(), MAX_PUSHED)?;
        for piece in &self.pieces {
            piece.validate(horizon)?;
        }
        Ok(())
    }
}

impl Rules for PinRequest {
    fn validate(&self, horizon: Horizon) -> Result<(), BodyError> {
        at_most(self.pins.len(), MAX_PUSHED)?;
        for pin in &self.pins {
            horizon.counts([pin.period])?;
            pin.piece.validate(horizon)?;
        }
        Ok(())
    }
}

impl Rules for PinAnswer {}
