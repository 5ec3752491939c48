//! Verifies messages that a subscription stores under other subjects than those that were signed.

use std::borrow::Cow;
use std::fmt;
use std::str::FromStr;

use thiserror::Error;

use super::{MessageRef, is_signature, read, verify};
use crate::headers::PUBLIC_KEY;
use crate::subject::map::{NotInvertible, SubjectMap};
use crate::subject::{Filter, MAX_SUBJECT_LEN, SubjectError};

/// A subscription's `subject` and `local_subject`. As text: `s.>=hamburg.s.>`.
///
/// With it, a message under `hamburg.s.x` verifies if it was signed for `s.x`. The signature does not cover the local
/// prefix, so only the signer's key identifies the origin.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct SubjectMapping {
    source: Filter,
    local: Filter,
    prefixes: SubjectMap,
}

/// An invalid [`SubjectMapping`].
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[non_exhaustive]
pub enum MappingError {
    /// The text is not two filters with `=` between them.
    #[error("expected SUBJECT=LOCAL_SUBJECT, as in 's.>=hamburg.s.>'")]
    Syntax,
    /// The text can be split at more than one `=`.
    #[error("cannot tell which '=' separates the source subject from the local subject")]
    Ambiguous,
    /// The source filter is invalid.
    #[error("the source subject {0}")]
    Source(SubjectError),
    /// The local filter is invalid.
    #[error("the local subject {0}")]
    Local(SubjectError),
    /// The filters differ in more than a literal prefix.
    #[error("the local subject {0}")]
    NotInvertible(NotInvertible),
}

impl SubjectMapping {
    /// The mapping of a subscription with this `subject` and `local_subject`.
    ///
    /// # Errors
    /// When a filter is invalid, or the two differ in more than a literal prefix.
    pub fn new(subject: &str, local_subject: &str) -> Result<Self, MappingError> {
        let source = Filter::parse(subject).map_err(MappingError::Source)?;
        let local = Filter::parse(local_subject).map_err(MappingError::Local)?;
        let prefixes = SubjectMap::new(&source, &local).map_err(MappingError::NotInvertible)?;
        Ok(Self { source, local, prefixes })
    }

    /// The subject to verify a message against: the signed one if a mapping turns exactly that into the message's
    /// subject, otherwise the message's own. Mappings are not chained, and their order does not matter.
    pub fn resolve<'a>(mappings: &[Self], message: &MessageRef<'a>) -> Cow<'a, [u8]> {
        let mut sources = mappings.iter().filter_map(|mapping| mapping.to_source(message.subject)).peekable();
        let signed = sources.peek().and_then(|_| claimed_subject(message));
        let source = signed.and_then(|signed| sources.find(|source| **source == *signed));
        source.unwrap_or(Cow::Borrowed(message.subject))
    }

    /// A mapping under which an otherwise intact message would verify, if rhio replicated it and no given mapping covers
    /// its subject. It is a guess from untrusted data: show it to an operator, and never apply it automatically.
    pub fn suggest(given: &[Self], message: &MessageRef<'_>) -> Option<Self> {
        let is_replicated = message.headers.iter().any(|(name, _)| name.eq_ignore_ascii_case(PUBLIC_KEY.as_bytes()));
        if !is_replicated || given.iter().any(|mapping| mapping.local.matches(message.subject)) {
            return None;
        }
        let signed = claimed_subject(message).filter(|signed| signed != message.subject)?;
        verify(&MessageRef { subject: &signed, ..*message }).ok()?;
        let [source, local] = [&signed[..], message.subject].map(|s| s.split(|byte| *byte == b'.').collect::<Vec<_>>());
        let shared = source.iter().rev().zip(local.iter().rev()).take_while(|(a, b)| a == b).count();
        // The first token of each stays literal, so that neither filter is a bare `>`.
        let wild = shared.min(source.len().min(local.len()) - 1);
        let filter = |mut tokens: Vec<&[u8]>| {
            tokens.truncate(tokens.len() - wild);
            tokens.extend((wild > 0).then_some(&b">"[..]));
            // Operators paste the suggestion into a shell, between single quotes.
            String::from_utf8(tokens.join(&b'.')).ok().filter(|text| !text.contains('\''))
        };
        Self::new(&filter(source)?, &filter(local)?).ok()
    }

    /// The subscription's `subject`.
    pub fn subject(&self) -> &str {
        self.source.as_str()
    }

    /// The subscription's `local_subject`.
    pub fn local_subject(&self) -> &str {
        self.local.as_str()
    }

    fn to_source<'a>(&self, subject: &'a [u8]) -> Option<Cow<'a, [u8]>> {
        // The prefixes alone are wider than the filters: `s.>=edge.s.>` only prepends `edge`.
        self.local.matches(subject).then(|| self.prefixes.to_source(subject))?
    }
}

impl FromStr for SubjectMapping {
    type Err = MappingError;

    fn from_str(text: &str) -> Result<Self, MappingError> {
        if text.len() > 2 * MAX_SUBJECT_LEN + 1 {
            return Err(MappingError::Source(SubjectError::TooLong));
        }
        // `=` is also valid inside a subject.
        let splits = text.match_indices('=').filter_map(|(at, _)| Some((text.get(..at)?, text.get(at + 1..)?)));
        let mut readings = splits.map(|(subject, local_subject)| Self::new(subject, local_subject));
        let mut valid = readings.clone().flatten();
        match (valid.next(), valid.next()) {
            (Some(mapping), None) => Ok(mapping),
            (Some(_), Some(_)) => Err(MappingError::Ambiguous),
            (None, _) => readings.next().unwrap_or(Err(MappingError::Syntax)),
        }
    }
}

impl fmt::Display for SubjectMapping {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}={}", self.subject(), self.local_subject())
    }
}

/// The subject that a message's signature names. It is proved only if the message verifies.
pub fn claimed_subject(message: &MessageRef<'_>) -> Option<Vec<u8>> {
    let (_, value) = message.headers.iter().find(|(name, _)| is_signature(name))?;
    Some(read(value)?.0.extensions.subject.0)
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::signed::{HEADER, sign};

    /// Signs a message for one subject and passes it to `check` as replicated under another.
    fn moved<T>(signed: &str, stored: &str, given: &[&str], check: impl Fn(&[SubjectMapping], MessageRef) -> T) -> T {
        let message = MessageRef { subject: signed.as_bytes(), headers: &[], payload: b"x" };
        let signature = sign(&SigningKey::from_bytes(&[1; 32]), &message, None, 0).unwrap();
        let headers = [(HEADER.as_bytes(), signature.value.as_bytes()), (PUBLIC_KEY.as_bytes(), b"00")];
        let given: Vec<_> = given.iter().map(|text| text.parse().unwrap()).collect();
        check(&given, MessageRef { subject: stored.as_bytes(), headers: &headers, ..message })
    }

    #[test]
    fn a_message_verifies_only_under_its_signed_subject_or_the_image_of_it() {
        let edges = ["s.>=hamburg.s.>", "s.>=munich.s.>", "t.*=hamburg.s.*", "hamburg.>=eu.hamburg.>"];
        for (signed, stored, expected) in [
            ("s.x", "hamburg.s.x", true),
            ("s.x", "munich.s.x", true),
            ("t.x", "hamburg.s.x", true),
            ("s.x", "s.x", true),
            ("hamburg.s.x", "hamburg.s.x", true),
            ("s.x", "hamburg.s.y", false),
            ("s.x", "bremen.s.x", false),
            ("u.x", "hamburg.u.x", false),
            ("t.x.y", "hamburg.s.x.y", false),
            ("hamburg.s.x", "s.x", false),
            ("hamburg.s.x", "munich.s.x", false),
            ("s.x", "eu.hamburg.s.x", false),
        ] {
            let verifies = moved(signed, stored, &edges, |given, message| {
                verify(&MessageRef { subject: &SubjectMapping::resolve(given, &message), ..message }).is_ok()
            });
            assert_eq!(verifies, expected, "{signed} under {stored}");
        }
    }

    #[test]
    fn a_mapping_is_suggested_only_where_one_may_be_missing() {
        for (signed, stored, given, expected) in [
            ("s.x.y", "hamburg.s.x.y", &[][..], Some("s.>=hamburg.s.>")),
            ("edge.s.x", "s.x", &[], Some("edge.s.>=s.>")),
            ("$KV.a.key", "$KV.b.key", &[], Some("$KV.a.>=$KV.b.>")),
            ("s", "edge.s", &[], Some("s=edge.s")),
            ("s.x", "munich.s.x", &["s.>=hamburg.s.>"], Some("s.>=munich.s.>")),
            ("s.x", "hamburg.s.y", &["s.>=hamburg.s.>"], None),
            ("s.x", "s.x", &[], None),
            ("';id;'.x", "s.x", &[], None),
        ] {
            let suggested = moved(signed, stored, given, |given, message| SubjectMapping::suggest(given, &message));
            assert_eq!(suggested.map(|mapping| mapping.to_string()).as_deref(), expected, "{signed} under {stored}");
        }
        moved("s.x", "hamburg.s.x", &[], |_, message| {
            assert_eq!(SubjectMapping::suggest(&[], &MessageRef { payload: b"altered", ..message }), None);
            assert_eq!(SubjectMapping::suggest(&[], &MessageRef { headers: &message.headers[..1], ..message }), None);
        });
    }

    #[test]
    fn the_text_form_allows_an_equals_sign_in_subjects() {
        assert_eq!("a=1.>=site=b.a=1.>".parse(), SubjectMapping::new("a=1.>", "site=b.a=1.>"));
        for (text, error) in [
            ("s.>", MappingError::Syntax),
            ("a=b=c", MappingError::Ambiguous),
            ("=s.>", MappingError::Source(SubjectError::Empty)),
            ("s.>=", MappingError::Local(SubjectError::Empty)),
            ("s.>=t.*", MappingError::NotInvertible(NotInvertible)),
        ] {
            assert_eq!(text.parse::<SubjectMapping>(), Err(error), "{text}");
        }
    }
}
