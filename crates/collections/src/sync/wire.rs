//! The messages between members: one line of JSON, then binary data. Unknown fields are skipped.

use bytes::Bytes;
use rhio_core::id::Digest;
use rhio_crdt::{Digests, Seen};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

/// The longest line of JSON. It fits the lengths of a full page.
const MAX_HEAD_BYTES: usize = 64 * 1024;
pub const MAX_PAGE_DELTAS: usize = 1024;

/// A member's state, in a constant size.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Summary {
    /// Changes with each restart or rebuild. Stream sequences are comparable only within one epoch.
    pub epoch: u64,
    #[serde(flatten)]
    pub digests: Digests,
    /// The digest of its delta ids; `None` during a rebuild.
    pub seen: Option<Digest>,
    /// Whether it lost deltas and has not caught up.
    #[serde(default)]
    pub recovering: bool,
    /// The newest delta format that it reads. A member on 0.6 accepts no erasure until it has seen this.
    pub format: u64,
}

#[derive(Debug, Serialize, Deserialize)]
pub struct Request {
    pub collection: String,
    #[serde(flatten)]
    pub query: Query,
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Query {
    Compare {
        summary: Summary,
    },
    /// The data is the set of wanted ids. Both ends of the range of stream sequences are inclusive.
    Fetch {
        from: u64,
        to: u64,
    },
}

#[derive(Debug, Serialize, Deserialize)]
#[serde(tag = "type", rename_all = "lowercase")]
pub enum Response {
    /// The data is the set of ids, if the digests differ. All of those deltas are at or below `last_seq`.
    Summary { summary: Summary, last_seq: u64 },
    /// The data is the wanted deltas before the sequence `next`.
    Page { next: u64, lengths: Vec<usize> },
    /// The requester is no member, or the collection does not exist.
    Refused,
    #[serde(other)]
    Unavailable,
}

pub fn digest(seen: &Seen) -> Digest {
    Digest::from_bytes(*blake3::hash(&seen.encode()).as_bytes())
}

pub fn encode(head: &impl Serialize, data: &[u8]) -> Bytes {
    let mut message = serde_json::to_vec(head).unwrap_or_default();
    message.push(b'\n');
    message.extend_from_slice(data);
    message.into()
}

pub fn decode<T: DeserializeOwned>(message: &Bytes) -> Option<(T, Bytes)> {
    let end = message.iter().take(MAX_HEAD_BYTES).position(|byte| *byte == b'\n')?;
    Some((serde_json::from_slice(message.get(..end)?).ok()?, message.slice(end + 1..)))
}

/// The deltas of a page, unverified.
pub fn split_page(lengths: &[usize], mut data: Bytes) -> Option<Vec<Bytes>> {
    if lengths.len() > MAX_PAGE_DELTAS {
        return None;
    }
    lengths.iter().map(|len| (*len <= data.len()).then(|| data.split_to(*len))).collect()
}

#[cfg(test)]
mod tests {
    use rhio_crdt::Definition;

    use super::*;

    #[test]
    fn messages_round_trip_and_later_fields_and_types_are_tolerated() {
        let summary = Summary {
            epoch: u64::MAX,
            digests: Definition::default().digests(),
            seen: None,
            recovering: true,
            format: 2,
        };
        let request = Request { collection: "a\nb".into(), query: Query::Compare { summary } };
        let (decoded, data) = decode::<Request>(&encode(&request, b"\n\0")).unwrap();
        assert!(matches!(decoded.query, Query::Compare { summary: got } if got == summary));
        assert_eq!((&*decoded.collection, &*data), ("a\nb", &b"\n\0"[..]));

        let response = |text: &'static str| decode::<Response>(&text.into()).map(|(head, _)| head);
        assert!(matches!(response("{\"type\":\"refused\",\"later\":1}\n"), Some(Response::Refused)));
        assert!(matches!(response("{\"type\":\"later\"}\n"), Some(Response::Unavailable)));
        assert!(response("{\"type\":\"refused\"}").is_none());
    }

    #[test]
    fn a_page_with_wrong_lengths_is_rejected() {
        assert_eq!(split_page(&[1, 2], "abc".into()).unwrap(), ["a", "bc"]);
        assert_eq!(split_page(&[1, usize::MAX], "abc".into()), None);
        assert_eq!(split_page(&[0; MAX_PAGE_DELTAS + 1], Bytes::new()), None);
    }
}
