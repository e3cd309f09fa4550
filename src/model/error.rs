//! The error type for failed reads and writes of the local store.

/// The store failed. The core stops, and the runtime opens the store again and builds a new core.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the store failed: {0}")]
pub struct StoreError(pub String);
