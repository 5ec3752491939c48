//! The peer protocol: frames, their size limits, and close codes.
//!
//! A subscriber opens one stream to watch an author's publications: it sends [`Frame::Watch`], and receives
//! [`Frame::Logs`] immediately and on every change. It opens another stream per log: it sends [`Frame::Pull`], receives
//! batches, and acknowledges them with [`Frame::Applied`]. An author that may have lost the tail of its own log
//! recovers it from a subscriber with [`Want::Settle`].

pub mod batch;
pub mod close;
mod fields;
pub mod frame;
pub mod packed;
pub mod pull;
pub mod reclaim;
pub mod relay;
pub mod select;
pub mod state;
pub mod violation;

pub use batch::{Absent, Batch, MAX_BATCH_LEN, Slot, TARGET_BATCH_LEN};
pub use close::CloseCode;
pub use fields::HEADER_LEN;
pub use frame::{Frame, FrameHeader, MAX_LOGS, VERSION, encode_batch, encode_batch_chunks};
pub use pull::{Interest, MAX_WATERMARKS, Pull, Want, Watermark};
pub use state::LogState;
