//! The API of a rhio node. No IO.

mod error;
pub mod model;

pub use error::{CommandError, ErrorKind};
