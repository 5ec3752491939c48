//! Serves replicated catalogs and objects to other subscribers.

pub mod catalog;
pub mod content;
