//! The JSON of the large messages, and of the parts of a version that the store keeps as JSON.
//!
//! serde's code is generic, so each crate that calls `serde_json` compiles it again, for the type
//! and for all types inside it. The functions here are not generic, so only this crate compiles
//! them. The parts of a version are listed here and not in [`crate::model`], because the messages
//! contain them: this crate has their code anyway.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{Answer, Envelope, Request, TrashAnswer};
use crate::model::blocks::upload::{Heir, Upload, UploadPart};
use crate::model::bucket::BucketSettings;
use crate::model::encryption::PayloadEncryption;
use crate::model::object::Object;
use crate::model::object::archive::{ArchiveLink, DeleteMarker};
use crate::model::owner::system::SystemRecord;
use crate::model::record::json::to_bytes;

/// A value that other crates write as JSON, without compiling serde's code for it.
pub trait Encode {
    /// The value as JSON.
    fn encode(&self) -> Vec<u8>;
}

/// A value that other crates read from JSON, without compiling serde's code for it.
pub trait Decode: Sized {
    /// Reads the value. Does not check any rule beyond its format.
    fn decode(json: &[u8]) -> Result<Self, serde_json::Error>;
}

macro_rules! impl_encode {
    ($($value:ty),* $(,)?) => {$(
        impl Encode for $value {
            fn encode(&self) -> Vec<u8> {
                to_bytes(self)
            }
        }
    )*};
}

macro_rules! impl_encode_and_decode {
    ($($value:ty),* $(,)?) => {$(
        impl_encode!($value);

        impl Decode for $value {
            fn decode(json: &[u8]) -> Result<Self, serde_json::Error> {
                serde_json::from_slice(json)
            }
        }
    )*};
}

// Their JSON does not name the call, so `Kind::read_request` and `Kind::read_answer` decode them.
impl_encode!(Envelope<Request>, Envelope<Answer>);

impl_encode_and_decode!(
    TrashAnswer,
    Arc<BucketSettings>,
    Arc<DeleteMarker>,
    Arc<Object>,
    Arc<SystemRecord>,
    Arc<Upload>,
    Arc<UploadPart>,
    ArchiveLink,
    Box<Heir>,
    PayloadEncryption,
    BTreeMap<String, String>,
);
