//! Signed statements outside of any log. Each is self-contained, and a newer one replaces it.
//!
//! | field | bytes |
//! | --- | --- |
//! | format version | u8, [`VERSION`] |
//! | signer | 32 |
//! | body | depends on the kind |
//! | signature | 64 |
//!
//! The signature covers a hash of all preceding bytes. Each kind hashes under its own context, so a statement cannot be
//! replayed as another kind or as a log operation.

use bytes::{BufMut, Bytes, BytesMut};
use p2panda_core::{Signature, SigningKey, VerifyingKey};
use thiserror::Error;

use crate::codec::{DecodeError, Decoder, bounded};
use crate::id::PublicKey;

/// Format version that this program writes.
pub const VERSION: u8 = 1;

const SIGNATURE_LEN: usize = 64;

/// A kind of statement.
pub trait Statement: Sized {
    /// The signature context, unique to this kind.
    const CONTEXT: &'static str;
    /// Maximum length of the encoded body, in bytes.
    const MAX_LEN: usize;

    /// Appends the encoded body.
    fn put(&self, out: &mut BytesMut);

    /// Decodes the body.
    ///
    /// # Errors
    /// If it is malformed or exceeds a limit.
    fn read(reader: &mut Decoder) -> Result<Self, DecodeError>;
}

/// An invalid signed statement.
#[derive(Debug, Error, Clone, PartialEq, Eq)]
pub enum StatementError {
    /// The encoding is malformed.
    #[error(transparent)]
    Decode(#[from] DecodeError),
    /// The signature does not match the named signer.
    #[error("is not signed by {0}")]
    Signature(PublicKey),
}

/// Maximum encoded length of a signed `S`, including version, signer and signature.
pub const fn max_len<S: Statement>() -> usize {
    1 + 32 + S::MAX_LEN + SIGNATURE_LEN
}

/// A statement with a verified signature.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Signed<S> {
    by: PublicKey,
    statement: S,
    raw: Bytes,
}

impl<S: Statement> Signed<S> {
    /// Encodes and signs a statement.
    pub fn sign(key: &SigningKey, statement: S) -> Self {
        let by = PublicKey::from(key.verifying_key());
        let mut out = BytesMut::with_capacity(256);
        out.put_u8(VERSION);
        out.put_slice(by.as_bytes());
        statement.put(&mut out);
        let signature = key.sign(&blake3::derive_key(S::CONTEXT, &out));
        out.put_slice(&signature.to_bytes());
        Self { by, statement, raw: out.freeze() }
    }

    /// Decodes a statement and verifies its signature.
    ///
    /// # Errors
    /// If the encoding or the signature is invalid.
    pub fn read(raw: Bytes) -> Result<Self, StatementError> {
        Self::read_cached(raw, |_, _| false)
    }

    /// Like [`Signed::read`], for statements that arrive from many peers. Skips verification if `is_verified` returns
    /// true, which it may do only if exactly the bytes of `raw` were verified before.
    ///
    /// # Errors
    /// As [`Signed::read`].
    pub fn read_cached(raw: Bytes, is_verified: impl FnOnce(&PublicKey, &S) -> bool) -> Result<Self, StatementError> {
        bounded(raw.len() as u64, max_len::<S>(), "statement")?;
        let mut reader = Decoder::new(raw.clone());
        reader.version("statement version", "statement", VERSION)?;
        let by = reader.public_key("signer")?;
        let statement = S::read(&mut reader)?;
        let signed = raw.slice(..raw.len() - reader.remaining());
        let signature = reader.take(SIGNATURE_LEN, "signature")?;
        reader.finish()?;
        if is_verified(&by, &statement) {
            return Ok(Self { by, statement, raw });
        }
        let key = VerifyingKey::from_bytes(by.as_bytes()).map_err(|_| DecodeError::Invalid("signer"))?;
        let signature = signature.as_ref().try_into().map_err(|_| DecodeError::Invalid("signature"))?;
        if !key.verify(&blake3::derive_key(S::CONTEXT, &signed), &Signature::from_bytes(signature)) {
            return Err(StatementError::Signature(by));
        }
        Ok(Self { by, statement, raw })
    }

    /// The signer.
    pub fn by(&self) -> PublicKey {
        self.by
    }

    /// The decoded body.
    pub fn statement(&self) -> &S {
        &self.statement
    }

    /// The signed encoding, for storing and forwarding.
    pub fn raw(&self) -> &Bytes {
        &self.raw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, PartialEq, Eq)]
    struct Number<const KIND: u8>(u64);

    impl<const KIND: u8> Statement for Number<KIND> {
        const CONTEXT: &'static str = if KIND == 0 { "rhio test 0" } else { "rhio test 1" };
        const MAX_LEN: usize = 8;

        fn put(&self, out: &mut BytesMut) {
            out.put_u64(self.0);
        }

        fn read(reader: &mut Decoder) -> Result<Self, DecodeError> {
            reader.u64("number").map(Self)
        }
    }

    fn signed() -> Signed<Number<0>> {
        Signed::sign(&SigningKey::from_bytes(&[1; 32]), Number(7))
    }

    #[test]
    fn a_statement_round_trips_with_its_signer() {
        let read = Signed::<Number<0>>::read(signed().raw().clone()).unwrap();
        assert_eq!(
            (read.by(), read.statement()),
            (SigningKey::from_bytes(&[1; 32]).verifying_key().into(), &Number(7))
        );
        assert_eq!(read, signed());
    }

    #[test]
    fn modified_statements_are_rejected() {
        for at in 0..signed().raw().len() {
            let mut raw = signed().raw().to_vec();
            raw[at] ^= 1;
            assert!(Signed::<Number<0>>::read(raw.into()).is_err(), "bit at {at}");
        }
        let raw = signed().raw().clone();
        assert!((0..raw.len()).all(|len| Signed::<Number<0>>::read(raw.slice(..len)).is_err()));
        assert!(Signed::<Number<0>>::read([&raw[..], &[0]].concat().into()).is_err());
    }

    #[test]
    fn a_signature_is_invalid_for_another_kind() {
        let raw = signed().raw().clone();
        assert_eq!(Signed::<Number<1>>::read(raw), Err(StatementError::Signature(signed().by())));
    }
}
