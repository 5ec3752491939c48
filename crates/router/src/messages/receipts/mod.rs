//! Receipts for streams: a subscriber's [`statements`] with their [`audit`], and the author's [`wait`] on its [`listed`] logs.

pub mod audit;
mod consumption;
pub mod listed;
pub mod statements;
pub mod wait;
