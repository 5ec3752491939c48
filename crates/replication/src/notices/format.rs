//! The frames of a notice stream, and the warning that they become. Payloads are JSON, and unknown fields are ignored.
//!
//! In notices, a publishing node reports what a subscriber cannot see in the data: that a publication is blocked
//! ("waiting"), or that it skips items of its source which were replicated from another author.

use std::fmt;

use bytes::Bytes;
use rhio_core::codec::DecodeError;
use rhio_core::id::PublicKey;
use rhio_core::subject::Filter;
use rhio_core::text::plain;
use rhio_core::wire::CloseCode;
use rhio_net::protocol::notices::{MAX_LEN, NOTICES, REQUEST};
use rhio_net::rpc::{Message, Request};
use rhio_net::stream::StreamError;
use serde::{Deserialize, Serialize};

use crate::status::diagnostic::{Diagnostic, ErrorCode};

/// The most subscriptions that one diagnostic recommends.
const MAX_NAMED: usize = 3;

/// What is published or subscribed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Scope {
    Subject(Filter),
    Bucket {
        name: String,
        prefix: String,
    },
    /// A whole stream.
    Stream {
        name: String,
        subjects: Vec<Filter>,
    },
}

impl Scope {
    pub fn overlaps(&self, other: &Self) -> bool {
        match (self, other) {
            (Self::Stream { name, .. }, Self::Stream { name: other, .. }) => name == other,
            (Self::Bucket { name, prefix }, Self::Bucket { name: other_name, prefix: other_prefix }) => {
                name == other_name && (prefix.starts_with(other_prefix) || other_prefix.starts_with(prefix))
            }
            _ => self.subjects().iter().any(|one| other.subjects().iter().any(|other| one.overlaps(other))),
        }
    }

    pub fn subjects(&self) -> &[Filter] {
        match self {
            Self::Subject(filter) => std::slice::from_ref(filter),
            Self::Stream { subjects, .. } => subjects,
            Self::Bucket { .. } => &[],
        }
    }

    fn noun(&self) -> &'static str {
        match self {
            Self::Subject(_) | Self::Stream { .. } => "messages",
            Self::Bucket { .. } => "objects",
        }
    }
}

impl fmt::Display for Scope {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Subject(filter) => write!(f, "subject '{}'", plain(filter.as_str())),
            Self::Stream { name, .. } => write!(f, "stream '{}'", plain(name)),
            Self::Bucket { name, prefix } if prefix.is_empty() => write!(f, "bucket '{}'", plain(name)),
            Self::Bucket { name, prefix } => write!(f, "prefix '{}' of bucket '{}'", plain(prefix), plain(name)),
        }
    }
}

/// Items in a publication's source that were replicated from another author, and are not republished.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Skipped {
    /// The subjects or the prefix that they have at the publishing node.
    pub scope: Scope,
    pub author: PublicKey,
    /// The same at their author; `None` if no subscription of the publishing node wrote them.
    pub source: Option<Scope>,
    /// The publication has no items of its own, so a subscriber gets nothing.
    pub is_total: bool,
}

impl Skipped {
    /// Whether a subscription gets such items from their author.
    pub fn is_covered_by(&self, author: PublicKey, scope: &Scope) -> bool {
        let is_same_kind = self.scope.noun() == scope.noun();
        author == self.author && self.source.as_ref().map_or(is_same_kind, |source| source.overlaps(scope))
    }
}

/// A diagnostic that names the subscriptions with which `subscriber` would get the skipped items; `None` if there are
/// none. `name` returns a node's local name.
pub fn diagnose(
    skipped: &[Skipped],
    subscriber: &str,
    name: impl Fn(&PublicKey) -> Option<String>,
) -> Option<Diagnostic> {
    let noun = skipped.first()?.scope.noun();
    let advice = |one: &Skipped| {
        let node = name(&one.author).unwrap_or_else(|| one.author.to_string());
        match &one.source {
            Some(source) => format!("{source} of node {node}"),
            None => format!("node {node}"),
        }
    };
    let mut sources: Vec<_> = skipped.iter().take(MAX_NAMED).map(advice).collect();
    if skipped.len() > MAX_NAMED {
        sources.push(format!("{} more", skipped.len() - MAX_NAMED));
    }
    let share = if is_total(skipped) { "only" } else { "some" };
    let message = format!(
        "the publication's source has {share} {noun} from other nodes, and those are not passed on; to get them, \
         {subscriber} must subscribe to {}",
        sources.join(" and ")
    );
    Some(Diagnostic::new(ErrorCode::NotRepublished, message))
}

/// Whether a publication delivers nothing, because all of its items are skipped.
pub fn is_total(skipped: &[Skipped]) -> bool {
    skipped.iter().any(|one| one.is_total)
}

/// A publishing node's notices for one subscriber.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notices {
    pub skipped: Vec<Skipped>,
    /// The publications that are blocked: of a stream if it serves no open log, and of a bucket if NATS does not
    /// respond.
    pub waiting: Vec<Scope>,
}

impl Notices {
    pub fn is_empty(&self) -> bool {
        self.skipped.is_empty() && self.waiting.is_empty()
    }
}

impl Message for Notices {
    const KIND: u8 = NOTICES;
    const MAX_LEN: usize = MAX_LEN;
    /// The error if the QUIC stream ends instead of carrying another frame. That is a normal close.
    const MISSING: StreamError = StreamError::Closed(CloseCode::Done);

    /// Leaves out the notices that do not fit into a frame.
    fn encode(&self) -> Bytes {
        let mut kept = self.clone();
        loop {
            let payload = serde_json::to_vec(&kept).unwrap_or_default();
            if payload.len() <= MAX_LEN {
                return payload.into();
            }
            if kept.skipped.is_empty() {
                kept.waiting.truncate(kept.waiting.len() / 2);
            }
            kept.skipped.truncate(kept.skipped.len() / 2);
        }
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(serde_json::from_slice(&payload).map_err(|_| DecodeError::Invalid("publication notices"))?)
    }
}

/// The empty frame with which a subscriber opens a notice stream.
pub struct NoticeRequest;

impl Request for NoticeRequest {
    type Response = Notices;
}

impl Message for NoticeRequest {
    const KIND: u8 = REQUEST;
    const MAX_LEN: usize = 0;

    fn encode(&self) -> Bytes {
        Bytes::new()
    }

    fn decode(_: Bytes) -> Result<Self, StreamError> {
        Ok(Self)
    }
}

/// Each further frame of the subscriber: the skipped items that it does not get from their own author. It is sent after
/// each `Notices` and when the subscriptions change. The publishing node shows it as a warning on the publication.
pub struct NoticeReport(pub Vec<Skipped>);

impl Message for NoticeReport {
    const KIND: u8 = REQUEST;
    const MAX_LEN: usize = MAX_LEN;
    const MISSING: StreamError = Notices::MISSING;

    fn encode(&self) -> Bytes {
        Notices { skipped: self.0.clone(), waiting: Vec::new() }.encode()
    }

    fn decode(payload: Bytes) -> Result<Self, StreamError> {
        Ok(Self(Notices::decode(payload)?.skipped))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn skipped(source: Option<Scope>) -> Skipped {
        let author = p2panda_core::SigningKey::from_bytes(&[7; 32]).verifying_key().into();
        Skipped { scope: bucket("copy", ""), author, source, is_total: true }
    }

    fn bucket(name: &str, prefix: &str) -> Scope {
        Scope::Bucket { name: name.to_owned(), prefix: prefix.to_owned() }
    }

    #[test]
    fn the_payload_is_pinned() {
        let waiting = vec![Scope::Subject(Filter::parse("s.>").unwrap())];
        let notices = Notices { skipped: vec![skipped(None)], waiting };
        let author = skipped(None).author;
        let text = format!(
            r#"{{"skipped":[{{"scope":{{"bucket":{{"name":"copy","prefix":""}}}},"author":"{author}","source":null,"is_total":true}}],"waiting":[{{"subject":"s.>"}}]}}"#
        );
        assert_eq!(serde_json::from_str::<Notices>(&text).unwrap(), notices);
        assert_eq!(notices.encode(), text.as_bytes());
        assert!(serde_json::from_str::<Notices>(r#"{"later":1}"#).unwrap().is_empty());
        assert!(serde_json::from_str::<Notices>(r#"{"waiting":[{"subject":"s. x"}]}"#).is_err());
    }

    #[test]
    fn streams_match_by_name() {
        let filter = Filter::parse("s.>").unwrap();
        let stream = |name: &str| Scope::Stream { name: name.to_owned(), subjects: vec![filter.clone()] };
        assert!(stream("S").overlaps(&stream("S")) && !stream("S").overlaps(&stream("T")));
        assert!(stream("S").overlaps(&Scope::Subject(filter.clone())) && !stream("S").overlaps(&bucket("S", "")));
        let notices = Notices { skipped: vec![skipped(Some(stream("S")))], waiting: vec![stream("S")] };
        assert!(notices.encode().ends_with(br#""waiting":[{"stream":{"name":"S","subjects":["s.>"]}}]}"#));
        assert_eq!(Notices::decode(notices.encode()).unwrap(), notices);
    }

    #[test]
    fn a_long_list_is_cut_to_fit() {
        let payload = Notices { skipped: vec![skipped(None); 10_000], waiting: Vec::new() }.encode();
        assert!(payload.len() <= MAX_LEN);
        assert!(!serde_json::from_slice::<Notices>(&payload).unwrap().is_empty());
    }

    #[test]
    fn only_a_subscription_to_the_same_source_covers_skipped_items() {
        let one = skipped(Some(bucket("out", "a/")));
        assert!(one.is_covered_by(one.author, &bucket("out", "")));
        assert!(!one.is_covered_by(one.author, &bucket("out", "b/")));
        assert!(!one.is_covered_by(one.author, &bucket("other", "")));
        assert!(skipped(None).is_covered_by(one.author, &bucket("other", "")));
    }

    #[test]
    fn a_peers_names_stay_on_one_line() {
        let all = vec![skipped(Some(bucket("out\n\x1b[H", ""))); 5];
        let message = diagnose(&all, "c", |_| Some("a".to_owned())).unwrap().to_string();
        assert!(!message.contains(char::is_control) && message.ends_with("of node a and 2 more"), "{message}");
    }
}
