//! Values.

pub mod admission;
pub mod calls;
pub mod condition;
pub mod error;
pub mod grant;
pub mod horizon;
pub mod ids;
pub mod item;
pub mod keeping;
pub mod layout;
pub mod member;
pub mod object;
pub mod owner;
pub mod record;
pub mod rendezvous;
pub(crate) mod schedule;
pub mod signing;
pub mod sketch;
pub mod stamp;
pub mod summary;
pub mod time;
pub mod vector_clock;
pub mod version;
