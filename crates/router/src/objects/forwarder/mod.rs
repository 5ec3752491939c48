//! Serves another author's replicated objects, and its signed log of them (the catalog), to further subscribers.

pub mod catalog;
pub mod content;
