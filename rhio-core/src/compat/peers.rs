//! Released method names of statements, peer tables and source selection.

use bytes::Bytes;

use crate::id::PublicKey;
use crate::statement::{Signed, Statement, StatementError};

impl<S: Statement> Signed<S> {
    #[deprecated(note = "use `read_cached`")]
    pub fn read_again(raw: Bytes, is_known: impl FnOnce(&PublicKey, &S) -> bool) -> Result<Self, StatementError> {
        Self::read_cached(raw, is_known)
    }

    #[deprecated(note = "use `statement`")]
    pub fn said(&self) -> &S {
        self.statement()
    }
}
