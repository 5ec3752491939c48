//! What is asked of apps' signatures before a message is published to others.

use thiserror::Error;

use super::{Flaw, verify_block};
use crate::log::record::CanonicalRecord;

/// What is asked of apps' signatures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Signatures {
    /// One that is there must hold.
    #[default]
    Check,
    /// There must be one, and it must hold.
    Require,
    /// Nothing.
    Ignore,
}

/// A message that is not published.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Inadmissible {
    /// It should be signed.
    #[error("the message is unsigned, but 'signatures' requires an application signature")]
    Unsigned,
    /// Somebody else has sent it, or changed it.
    #[error("invalid application signature: {0}")]
    Invalid(#[from] Flaw),
}

impl Signatures {
    /// Whether a message may be published. `is_signed` is what its [`Marks`](crate::messages::headers::Marks) say: without it nothing is
    /// looked at.
    ///
    /// # Errors
    /// When it may not.
    pub fn admit(self, record: &CanonicalRecord, is_signed: bool) -> Result<(), Inadmissible> {
        match (self, is_signed) {
            (Self::Ignore, _) | (Self::Check, false) => Ok(()),
            (Self::Require, false) => Err(Inadmissible::Unsigned),
            (Self::Check | Self::Require, true) => {
                let proof = verify_block(record.subject(), record.headers(), record.payload());
                proof.map(drop).map_err(|invalid| invalid.why.into())
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::messages::headers::{Marks, block};
    use crate::messages::signed::{HEADER, MessageRef, sign};

    #[test]
    fn each_demand_admits_what_it_says() {
        let content = MessageRef { subject: b"a", headers: &[], payload: b"x" };
        let signature = sign(&SigningKey::from_bytes(&[1; 32]), &content, None, 0).unwrap().value;
        let signed = block([(HEADER, &*signature)]);
        let admitted = |headers: &[u8], payload: &[u8]| {
            let record = CanonicalRecord::encode("a", headers, payload).unwrap();
            let is_signed = Marks::of(headers).is_signed;
            [Signatures::Check, Signatures::Require, Signatures::Ignore].map(|demand| demand.admit(&record, is_signed))
        };
        let altered = || Err(Inadmissible::Invalid(Flaw::Payload));
        assert_eq!(admitted(&signed, b"x"), [Ok(()), Ok(()), Ok(())]);
        assert_eq!(admitted(&signed, b"y"), [altered(), altered(), Ok(())]);
        assert_eq!(admitted(b"", b"x"), [Ok(()), Err(Inadmissible::Unsigned), Ok(())]);
    }
}
