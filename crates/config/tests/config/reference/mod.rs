//! The files that are generated from the key declarations. `make docs` rewrites them.

mod chart;
pub mod editor;
mod page;
mod schema;
