//! Signed receipts and delivery proofs, without IO, clock or randomness.
//!
//! Both formats are frozen. `docs/reference/proofs.md` specifies them, and `tests/vectors` holds examples.

mod merkle;
mod numbers;
mod proof;
mod receipt;

pub use numbers::NumberSet;
pub use proof::{Item, ItemSelector, MAX_CHAIN_LEN, MAX_PROOF_LEN, Proof, ProofError, ReceiptBinding, Signer};
pub use receipt::{MAX_RECEIPT_LEN, Receipt, ReceiptClaim, ReceiptError, ReceiptScope};
