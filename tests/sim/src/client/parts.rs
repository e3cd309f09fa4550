//! Builds the writes of uploads in parts, as a node's service does.

use gossip_cdn_protocol::model::blocks::Extent;
use gossip_cdn_protocol::model::blocks::upload::{Heir, Upload, UploadPart};
use gossip_cdn_protocol::model::bucket::Incarnation;
use gossip_cdn_protocol::model::condition::Change;
use gossip_cdn_protocol::model::object::Object;
use gossip_cdn_protocol::model::object::upload_id::UploadId;
use gossip_cdn_protocol::model::owner::OwnerId;
use gossip_cdn_protocol::model::version::PayloadKind;
use gossip_cdn_protocol::{BlobId, Block, Payload, Record};

use super::{BUCKET, ClientRequest, KEYS};

impl ClientRequest {
    /// To begin a multipart upload. The core does not look at the object that it announces.
    pub fn begin(id: UploadId) -> Self {
        let object = Object::new(BUCKET, KEYS[0]);
        let upload = Upload {
            id,
            object,
            media_type: String::new(),
            checksum: None,
            incarnation: Incarnation(1),
            charged_to: None,
            encrypted: None,
        };
        Self::of(
            Some(id.record(OwnerId::FOUNDER)),
            Change::Begin(upload.into()),
            None,
        )
    }

    /// To store its bytes as the part with that number instead, for `target` to take over.
    pub fn into_part(mut self, upload: UploadId, number: u16, target: BlobId) -> Self {
        self.write.blob = Some(upload.part(OwnerId::FOUNDER, number));
        if let Change::Put(payload) = &mut self.write.change {
            payload.kind = PayloadKind::Part(
                UploadPart {
                    upload,
                    number,
                    target,
                    multipart: None,
                }
                .into(),
            );
        }
        self
    }

    /// To store these blocks instead of its bytes, by taking them over from `sources`.
    pub fn taking_over(
        mut self,
        blocks: impl IntoIterator<Item = Block>,
        sources: Vec<BlobId>,
    ) -> Self {
        if let Change::Put(payload) = &mut self.write.change {
            let extent = Extent::join(blocks).expect("simulated files have few blocks");
            *payload = Payload::new(extent, payload.media_type.clone(), payload.kind.clone());
        }
        self.write.sources = sources;
        self.bytes = None;
        self
    }

    /// To store the blocks of these requests instead of its own bytes, by taking them over.
    pub fn joining(self, parts: &[Self]) -> Self {
        self.taking_over(
            parts.iter().flat_map(Self::blocks),
            parts.iter().filter_map(|part| part.write.blob).collect(),
        )
    }

    /// Makes the write of an object the completion of a multipart upload.
    pub fn completing(mut self, upload: UploadId) -> Self {
        if let Change::Put(payload) = &mut self.write.change
            && let Some(object) = payload.object_mut()
        {
            object.upload = Some(upload);
        }
        self.write.sources.push(upload.record(OwnerId::FOUNDER));
        self
    }

    /// Names the target of a plain part as its heir, unless the node's `record` of that target is
    /// empty.
    pub fn with_heir(mut self, blob: BlobId, record: &Record) -> Self {
        self.write.heir = record.winner().map(|_| {
            Box::new(Heir {
                blob,
                clock: record.join(),
            })
        });
        self
    }

    /// The blocks that it stores.
    pub fn blocks(&self) -> Vec<Block> {
        if let Change::Put(payload) = &self.write.change {
            payload.blocks().collect()
        } else {
            Vec::new()
        }
    }
}
