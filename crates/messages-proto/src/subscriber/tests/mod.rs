//! The rules that decide which messages are never written, against an in-memory site.

mod existing_copies;
mod guard;
mod holes;
mod listing;
mod original;
mod peaks;
pub(super) mod site;
