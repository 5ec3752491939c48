//! The signature policy that a message must satisfy to be replicated.

use thiserror::Error;

use super::{Flaw, verify_block};
use crate::log::record::CanonicalRecord;

/// A publication's policy for application signatures.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Signatures {
    /// A signature is optional, but must be valid if present.
    #[default]
    Check,
    /// A valid signature is required.
    Require,
    /// Signatures are not checked.
    Ignore,
}

/// Why the signature policy rejects a message.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum Inadmissible {
    /// The required signature is missing.
    #[error("the message is unsigned, but 'signatures' requires an application signature")]
    Unsigned,
    /// The message is forged or altered.
    #[error("invalid application signature: {0}")]
    Invalid(#[from] Flaw),
}

impl Signatures {
    /// Checks a record against the policy. `is_signed` comes from its [`HeaderFlags`](crate::headers::HeaderFlags); the
    /// record is parsed only if it is set.
    ///
    /// # Errors
    /// When the signature is invalid, or required and missing.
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
    use crate::headers::{HeaderFlags, block};
    use crate::signed::{HEADER, MessageRef, sign};

    #[test]
    fn each_policy_handles_valid_altered_and_unsigned_messages() {
        let content = MessageRef { subject: b"a", headers: &[], payload: b"x" };
        let signature = sign(&SigningKey::from_bytes(&[1; 32]), &content, None, 0).unwrap().value;
        let signed = block([(HEADER, &*signature)]);
        let admitted = |headers: &[u8], payload: &[u8]| {
            let record = CanonicalRecord::encode("a", headers, payload).unwrap();
            let is_signed = HeaderFlags::of(headers).is_signed;
            [Signatures::Check, Signatures::Require, Signatures::Ignore].map(|policy| policy.admit(&record, is_signed))
        };
        let altered = || Err(Inadmissible::Invalid(Flaw::Payload));
        assert_eq!(admitted(&signed, b"x"), [Ok(()), Ok(()), Ok(())]);
        assert_eq!(admitted(&signed, b"y"), [altered(), altered(), Ok(())]);
        assert_eq!(admitted(b"", b"x"), [Ok(()), Err(Inadmissible::Unsigned), Ok(())]);
    }
}
