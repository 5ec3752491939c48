//! `rhio proof`: exports and verifies proof files.

pub mod export;
mod report;
pub mod verify;
