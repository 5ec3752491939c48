//! The limits of receipts and of waits for them.

use super::format::MAX_RECEIPT_LEN;

/// The bytes that a bucket's receipt has for entry numbers. The rest is for the signed statement.
pub const MAX_NUMBERS_LEN: usize = MAX_RECEIPT_LEN - 1024;

pub const MAX_NODES: usize = 64;
