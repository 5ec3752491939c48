//! A message that came, and what is proved about it.

use bytes::Bytes;
use rhio_core::id::PublicKey;
use rhio_core::messages::signed::{Invalid, MessageRef, Order, Place, Proof, SubjectMapping, claimed_subject, verify};

/// What is known of a message's origin.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// Nobody has signed it.
    Unsigned,
    /// It is what its signer has sent.
    Verified {
        /// Who signed it, when, and which one of the signer's it is.
        proof: Proof,
        /// Where it stands among those that came before it.
        place: Place,
    },
    /// Its signature proves nothing.
    Invalid(Invalid),
}

impl Verdict {
    /// Who has signed it, if that is proved.
    pub fn signer(&self) -> Option<PublicKey> {
        match self {
            Self::Verified { proof, .. } => Some(proof.signer),
            Self::Unsigned | Self::Invalid(_) => None,
        }
    }

    /// Whether nothing is wrong with the message. One without a signature is no fault.
    pub fn is_good(&self) -> bool {
        match self {
            Self::Unsigned => true,
            Self::Verified { place, .. } => place.is_good(),
            Self::Invalid(_) => false,
        }
    }
}

/// A message that came.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Received {
    /// Its subject, which need not be a text.
    pub subject: Bytes,
    /// Its block of headers as it was sent; empty for none. [`headers`](Self::headers) reads it.
    pub block: Bytes,
    /// Its payload.
    pub payload: Bytes,
    /// What is known of its origin.
    pub verdict: Verdict,
}

impl Received {
    /// Its headers, names and values, in their order.
    pub fn headers(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        rhio_core::messages::headers::lines(&self.block).map(|line| (line.name, line.value))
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

/// How many messages there were, by what is known of them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Report {
    /// All of them.
    pub messages: u64,
    /// Without a signature.
    pub unsigned: u64,
    /// As their signers have sent them.
    pub verified: u64,
    /// With a signature that proves nothing.
    pub invalid: u64,
    /// Missing between others of their logs.
    pub missing: u64,
    /// Came later than they should have.
    pub late: u64,
    /// Came again.
    pub repeated: u64,
    /// Two have one number: of two programs with one key.
    pub forked: u64,
    /// Of too many logs to tell whether they are whole.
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

    /// Whether every signature holds, and every log is whole and in order. Messages without a signature are no fault.
    pub fn is_good(&self) -> bool {
        let Self { messages: _, unsigned: _, verified: _, invalid, missing, late, repeated, forked, unfollowed } =
            *self;
        [invalid, missing, late, repeated, forked, unfollowed] == [0; 6]
    }
}
