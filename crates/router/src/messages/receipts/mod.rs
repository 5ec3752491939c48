//! Receipts for streams. A subscriber keeps [`statements`] of what it stores, and checks them with an [`audit`]. The
//! author's [`wait`] compares the receipts with the sequences that are [`listed`] in its logs.

pub mod audit;
mod consumption;
pub mod listed;
pub mod statements;
pub mod wait;
