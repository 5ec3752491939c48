//! Delta transfer: assembles a new version of an object from the blocks that the version at the destination has in common
//! with it, and downloads the rest. [`rhio_core::objects::writer::delta`] decides what is read and fetched.
//!
//! A local block is hashed in memory, and those same bytes are uploaded. Whatever fails on the way is downloaded instead.

mod basis;
mod hashes;
mod reader;

pub use basis::Basis;
pub(super) use reader::DeltaReader;
