//! The API of a rhio node. No IO.

pub mod model;
