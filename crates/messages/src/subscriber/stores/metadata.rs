//! The layout of a NATS object store, and which of its messages are obsolete. No IO.
//!
//! An object is its chunks under `$O.<bucket>.C.<nuid>`, followed by its metadata under `$O.<bucket>.M.<name>`. Clients remove
//! old chunks and old names with purge requests, which leave no message to replicate. So they are derived from the metadata.

use std::collections::{BTreeSet, HashMap};

use serde::Deserialize;

/// The maximum length of a nuid. Clients use 22 characters.
const MAX_NUID: usize = 64;

/// The bucket of a subject `$O.<bucket>.<kind>.…`.
fn bucket<'a>(subject: &'a [u8], kind: &str) -> Option<&'a str> {
    let mut tokens = std::str::from_utf8(subject.strip_prefix(b"$O.")?).ok()?.split('.');
    let bucket = tokens.next()?;
    (tokens.next()? == kind && tokens.next().is_some()).then_some(bucket)
}

pub fn is_metadata(subject: &[u8]) -> bool {
    bucket(subject, "M").is_some()
}

pub fn is_chunk(subject: &[u8]) -> bool {
    bucket(subject, "C").is_some()
}

/// The chunks that a metadata message refers to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metadata {
    /// The subject of its chunks; `None` when it is unreadable or names no valid nuid.
    pub chunks: Option<String>,
    pub is_deleted: bool,
    /// Not a link, an empty object or a delete marker.
    pub has_content: bool,
}

impl Metadata {
    /// The bucket is taken from the subject: the author controls the payload, which could name any.
    pub fn read(subject: &[u8], payload: &[u8]) -> Self {
        #[derive(Deserialize)]
        struct Fields {
            nuid: String,
            #[serde(default)]
            chunks: Option<u64>,
            #[serde(default)]
            deleted: Option<bool>,
        }
        let (Some(bucket), Ok(fields)) = (bucket(subject, "M"), serde_json::from_slice::<Fields>(payload)) else {
            return Self::default();
        };
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_');
        let is_valid = (1..=MAX_NUID).contains(&fields.nuid.len()) && fields.nuid.bytes().all(is_plain);
        let is_deleted = fields.deleted == Some(true);
        Self {
            chunks: is_valid.then(|| format!("$O.{bucket}.C.{}", fields.nuid)),
            is_deleted,
            has_content: !is_deleted && fields.chunks.is_some_and(|chunks| chunks > 0),
        }
    }

    /// The chunks that must stay while this is the newest metadata of its name.
    pub fn keeps(&self) -> Option<&String> {
        self.chunks.as_ref().filter(|_| !self.is_deleted)
    }
}

/// A metadata message in the destination stream.
#[derive(Clone, Debug)]
pub struct StoredMetadata {
    pub subject: String,
    pub seq: u64,
    /// It was replicated from the node that this subscription reads (the author).
    pub is_authors: bool,
    pub metadata: Metadata,
}

/// What to purge, chunks first: obsolete metadata is the only record that its chunks are obsolete too.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Obsolete<'a> {
    pub chunks: BTreeSet<&'a str>,
    /// Subjects, each with the last sequence number to purge.
    pub metadata: HashMap<&'a str, u64>,
}

/// What the author's metadata has made obsolete. `stored` is in stream order.
pub fn obsolete(stored: &[StoredMetadata]) -> Obsolete<'_> {
    let newest: HashMap<&str, &StoredMetadata> = stored.iter().map(|one| (one.subject.as_str(), one)).collect();
    // A rename publishes the same nuid under another name.
    let owners: HashMap<&String, &StoredMetadata> =
        stored.iter().filter_map(|one| Some((one.metadata.chunks.as_ref()?, one))).collect();
    let mut obsolete = Obsolete::default();
    let mut kept = BTreeSet::new();
    for one in stored {
        let supersedes = |later: &&StoredMetadata| later.is_authors && later.seq > one.seq;
        let owner = one.metadata.chunks.as_ref().and_then(|chunks| owners.get(chunks));
        let is_superseded = newest.get(one.subject.as_str()).is_some_and(supersedes) || owner.is_some_and(supersedes);
        if is_superseded {
            obsolete.metadata.insert(&one.subject, one.seq);
        }
        if is_superseded || one.is_authors && one.metadata.is_deleted {
            obsolete.chunks.extend(one.metadata.chunks.as_deref());
        } else {
            kept.extend(one.metadata.keeps().map(String::as_str));
        }
    }
    obsolete.chunks.retain(|chunks| !kept.contains(chunks));
    obsolete
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn metadata_names_only_one_subject_of_its_own_bucket() {
        let chunks = |payload: &str| Metadata::read(b"$O.b.M.x", payload.as_bytes()).chunks;
        assert_eq!(chunks(r#"{"bucket":"other","nuid":"N1","deleted":null}"#).as_deref(), Some("$O.b.C.N1"));
        for nuid in ["", "*", ">", "a.b", "a b", &"n".repeat(65)] {
            assert_eq!(chunks(&format!(r#"{{"nuid":"{nuid}"}}"#)), None, "{nuid}");
        }
        assert_eq!(chunks("no JSON"), None);
    }

    /// Each message is `name:nuid`, followed by `-` for a delete marker or `!` for another writer's.
    fn purged(messages: &str) -> String {
        let read = |(index, message): (usize, &str)| StoredMetadata {
            subject: message[..1].to_owned(),
            seq: index as u64 + 1,
            is_authors: !message.ends_with('!'),
            metadata: Metadata {
                chunks: Some(message[2..3].to_owned()),
                is_deleted: message.ends_with('-'),
                has_content: true,
            },
        };
        let stored: Vec<_> = messages.split(' ').enumerate().map(read).collect();
        let Obsolete { chunks, metadata } = obsolete(&stored);
        let metadata: BTreeSet<_> = metadata.iter().map(|(name, seq)| format!("{name}{seq}")).collect();
        chunks.into_iter().map(str::to_owned).chain(metadata).collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn overwrites_deletes_and_renames_make_chunks_and_names_obsolete() {
        for (messages, expected, case) in [
            ("x:A y:B", "", "distinct objects"),
            ("x:A x:B x:C", "A B x2", "overwritten"),
            ("x:A x:A", "x1", "only its description changed"),
            ("x:A x:A-", "A x1", "deleted"),
            ("x:A y:A", "x1", "renamed"),
            ("x:A y:A x:B", "x1", "renamed, and the name is used again"),
            ("x:A x:B y:A", "x1", "the same, and the new name was updated later"),
            ("x:A y:A-", "A x1", "renamed and deleted"),
            ("x:A! x:B", "A x1", "the author overwrote a local object"),
            ("x:A x:B!", "", "another writer's overwrite"),
        ] {
            assert_eq!(purged(messages), expected, "{case}");
        }
    }
}
