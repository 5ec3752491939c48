//! A received message, the result of verifying it, and the counts of such results.

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::signed::{Invalid, MessageRef, Order, Place, Proof, SubjectMapping, claimed_subject, verify};

/// The result of verifying a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The message has no signature.
    Unsigned,
    /// The signature is valid.
    Verified {
        /// The signer, the signing time, and the message's position in the signer's log.
        proof: Proof,
        /// How it relates to the messages of that log that were received before.
        place: Place,
    },
    /// The signature is invalid.
    Invalid(Invalid),
}

impl Verdict {
    /// The signer, if the signature is valid.
    pub fn signer(&self) -> Option<PublicKey> {
        match self {
            Self::Verified { proof, .. } => Some(proof.signer),
            Self::Unsigned | Self::Invalid(_) => None,
        }
    }

    /// Whether nothing is wrong with the message. An unsigned message counts as good.
    pub fn is_good(&self) -> bool {
        match self {
            Self::Unsigned => true,
            Self::Verified { place, .. } => place.is_good(),
            Self::Invalid(_) => false,
        }
    }
}

/// A received message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// The subject, which may not be UTF-8.
    pub subject: Bytes,
    /// The raw header block, empty if there is none. [`headers`](Self::headers) parses it.
    pub block: Bytes,
    /// The payload.
    pub payload: Bytes,
    /// The result of verifying it.
    pub verdict: Verdict,
}

impl Received {
    /// The header names and values, in order.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        rhio_core::headers::lines(&self.block).map(|line| (line.name, line.value))
    }

    /// The subject that its signer signed, if it is verified. It differs from `subject` if a [`SubjectMapping`] applied.
    pub fn signed_subject(&self) -> Option<Vec<u8>> {
        self.verdict.signer().and_then(|_| self.with_content(claimed_subject))
    }

    /// For an invalid message, a mapping that may be missing from those given; see [`SubjectMapping::suggest`].
    pub fn suggest_mapping(&self, given: &[SubjectMapping]) -> Option<SubjectMapping> {
        let Verdict::Invalid(_) = self.verdict else { return None };
        self.with_content(|content| SubjectMapping::suggest(given, content))
    }

    fn with_content<T>(&self, read: impl FnOnce(&MessageRef<'_>) -> T) -> T {
        let headers: Vec<_> = self.headers().collect();
        read(&MessageRef { subject: &self.subject, headers: &headers, payload: &self.payload })
    }
}

/// Verifies messages in their order of arrival.
#[derive(Debug, Default)]
pub(crate) struct Verifier {
    pub mappings: Vec<SubjectMapping>,
    order: Order,
}

impl Verifier {
    pub fn receive(&mut self, subject: Bytes, block: Bytes, payload: Bytes) -> Received {
        let message = Received { subject, block, payload, verdict: Verdict::Unsigned };
        let verdict = message.with_content(|content| {
            // Logs are tracked by the signed subject, so a copy under another edge's prefix counts as a repeat.
            let subject = &SubjectMapping::resolve(&self.mappings, content);
            match verify(&MessageRef { subject, ..*content }) {
                Ok(None) => Verdict::Unsigned,
                Ok(Some(proof)) => Verdict::Verified { place: self.order.place(subject, &proof), proof },
                Err(invalid) => Verdict::Invalid(invalid),
            }
        });
        Received { verdict, ..message }
    }
}

/// Message counts by verification result.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// All messages.
    pub messages: u64,
    /// Messages without a signature.
    pub unsigned: u64,
    /// Messages with a valid signature.
    pub verified: u64,
    /// Messages with an invalid signature.
    pub invalid: u64,
    /// Messages that are missing between others of their log.
    pub missing: u64,
    /// Messages that arrived out of order.
    pub late: u64,
    /// Duplicates of earlier messages.
    pub repeated: u64,
    /// Messages with the number of a different one, from two processes with one key.
    pub forked: u64,
    /// Messages whose order was not checked, because there are too many logs to track.
    pub unfollowed: u64,
}

impl Report {
    /// Counts a message.
    pub fn add(&mut self, verdict: &Verdict) {
        self.messages += 1;
        match verdict {
            Verdict::Unsigned => self.unsigned += 1,
            Verdict::Invalid(_) => self.invalid += 1,
            Verdict::Verified { place, .. } => {
                self.verified += 1;
                match place {
                    Place::First(_) | Place::Next => {}
                    Place::Gap(missing) => self.missing = self.missing.saturating_add(*missing),
                    Place::Late => {
                        self.late += 1;
                        self.missing = self.missing.saturating_sub(1);
                    }
                    Place::Repeated => self.repeated += 1,
                    Place::Forked => self.forked += 1,
                    Place::Unfollowed => self.unfollowed += 1,
                }
            }
        }
    }

    /// Whether every signature is valid, and every log is complete and in order. Unsigned messages count as good.
    pub fn is_good(&self) -> bool {
        let Self { messages: _, unsigned: _, verified: _, invalid, missing, late, repeated, forked, unfollowed } =
            *self;
        [invalid, missing, late, repeated, forked, unfollowed] == [0; 6]
    }
}
