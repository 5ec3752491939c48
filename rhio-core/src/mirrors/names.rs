//! The subjects between a mirror and rhio, and the names of the streams that keep a replaced mirror's messages.
//!
//! A mirror's origin cannot be updated, so these are stored formats.

use crate::id::PublicKey;

/// The prefix of all subjects to which the leaf connection subscribes.
pub const ORIGIN_PREFIX: &str = "$RHIO_MIRROR.";
/// The prefix of all inboxes to which it pushes messages.
pub const INBOX_PREFIX: &str = "$JS.M.rhio.";
/// The prefix of the server's inboxes for responses.
pub const REPLY_PREFIX: &str = "$JSC.R.";
pub const KEPT_PREFIX: &str = "RHIO_KEPT_";

/// A gateway puts this and two more tokens before a reply subject.
const GATEWAY_PREFIX: &str = "_GR_.";
/// What fits into a stream name beside the prefix and the suffix, in bytes.
const MAX_KEPT_STEM: usize = 200;
const KEPT_SUFFIX_LEN: usize = 8;

/// The subjects of one mirror. Leaf nodes carry them to other sites, so they name the subscriber.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Subjects {
    pub author: PublicKey,
    /// The node that created the mirror. 0.6 did not record it.
    subscriber: Option<PublicKey>,
}

impl Subjects {
    pub fn new(author: PublicKey, subscriber: PublicKey) -> Self {
        Self { author, subscriber: Some(subscriber) }
    }

    /// Reads a mirror's `external.api`; `None` if rhio is not its origin.
    pub fn parse(origin: &str) -> Option<Self> {
        let keys = origin.strip_prefix(ORIGIN_PREFIX)?;
        match keys.split_once('.') {
            Some((author, subscriber)) => Some(Self::new(author.parse().ok()?, subscriber.parse().ok()?)),
            None => Some(Self { author: keys.parse().ok()?, subscriber: None }),
        }
    }

    /// The mirror's `external.api`.
    pub fn origin(&self) -> String {
        match &self.subscriber {
            Some(subscriber) => format!("{ORIGIN_PREFIX}{}.{subscriber}", self.author),
            None => format!("{ORIGIN_PREFIX}{}", self.author),
        }
    }

    /// The subject on which the mirror requests its consumer.
    pub fn consumer_requests(&self, stream: &str) -> String {
        format!("{}.CONSUMER.CREATE.{stream}", self.origin())
    }

    /// The mirror's `external.deliver`. It lets a new process recognise the inbox that its predecessor was feeding.
    pub fn inbox_prefix(&self, stream: &str) -> String {
        let owner = self.subscriber.map(|subscriber| format!("{subscriber} ")).unwrap_or_default();
        format!("{INBOX_PREFIX}{}", &blake3::hash(format!("{owner}{stream}").as_bytes()).to_hex()[..16])
    }
}

/// The [`Subjects::inbox_prefix`] of a mirror's inbox; `None` for any other subject.
pub fn prefix_of_inbox(inbox: &str) -> Option<&str> {
    let (prefix, unique) = inbox.rsplit_once(".M.")?;
    (prefix.starts_with(INBOX_PREFIX) && is_token(unique)).then_some(prefix)
}

/// Whether a response to this subject goes to the server, and not to a client's inbox. Since NATS 2.16, further tokens
/// precede the random one, among them the stream's name.
pub fn is_server_reply(subject: &str) -> bool {
    let routed = subject.strip_prefix(GATEWAY_PREFIX).and_then(|rest| rest.splitn(3, '.').nth(2));
    let tokens = routed.unwrap_or(subject).strip_prefix(REPLY_PREFIX);
    tokens.and_then(|tokens| tokens.rsplit('.').next()).is_some_and(is_token)
}

fn is_token(text: &str) -> bool {
    !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric())
}

/// The only subject of a stream that refuses producers.
pub fn unused_subject(stream: &str) -> String {
    format!("$RHIO_FENCED.{}", &blake3::hash(stream.as_bytes()).to_hex()[..16])
}

/// The stream that keeps what `stream` held at this creation time and last sequence. A retry finds the same one.
pub fn kept(stream: &str, created: u64, last: u64) -> String {
    let hash = blake3::hash(format!("{stream} {created} {last}").as_bytes());
    format!("{}{}", kept_stem(stream), &hash.to_hex()[..KEPT_SUFFIX_LEN])
}

pub fn is_kept_of(name: &str, stream: &str) -> bool {
    name.strip_prefix(&kept_stem(stream)).is_some_and(|suffix| suffix.len() == KEPT_SUFFIX_LEN && is_token(suffix))
}

fn kept_stem(stream: &str) -> String {
    format!("{KEPT_PREFIX}{}_", &stream[..stream.floor_char_boundary(MAX_KEPT_STEM)])
}

#[cfg(test)]
mod tests {
    use p2panda_core::SigningKey;

    use super::*;
    use crate::settings::streams::is_jetstream_name;

    fn key(seed: u8) -> PublicKey {
        SigningKey::from_bytes(&[seed; 32]).verifying_key().into()
    }

    #[test]
    fn each_subscriber_has_its_own_subjects() {
        let [one, other] = [2, 3].map(|subscriber| Subjects::new(key(1), key(subscriber)));
        assert_ne!(one.consumer_requests("S"), other.consumer_requests("S"));
        assert_ne!(one.inbox_prefix("S"), other.inbox_prefix("S"));
        assert_eq!(Subjects::parse(&one.origin()), Some(one));
        assert_eq!(Subjects::parse(&format!("{}.more", one.origin())), None);
    }

    #[test]
    fn a_mirror_without_a_subscriber_keeps_its_subjects() {
        let origin = format!("$RHIO_MIRROR.{}", key(1));
        let subjects = Subjects::parse(&origin).unwrap();
        assert_eq!(subjects.consumer_requests("S"), format!("{origin}.CONSUMER.CREATE.S"));
        assert_eq!(subjects.inbox_prefix("S"), format!("$JS.M.rhio.{}", &blake3::hash(b"S").to_hex()[..16]));
    }

    #[test]
    fn only_the_servers_own_inboxes_are_recognised() {
        let prefix = Subjects::new(key(1), key(2)).inbox_prefix("S");
        assert_eq!(prefix_of_inbox(&format!("{prefix}.M.a1")), Some(prefix.as_str()));
        for other in ["_INBOX.M.a", "$JS.M.a1", &format!("{prefix}.M.>"), &format!("{prefix}.M.a.b"), &prefix] {
            assert_eq!(prefix_of_inbox(other), None, "{other}");
        }
        assert!(is_server_reply("$JSC.R.a1") && is_server_reply("_GR_.c.s.$JSC.R.a1"));
        assert!(is_server_reply("$JSC.R._.szMpdrwD.KV_größe-1.JS_MIRROR_x.a1"));
        assert!(!is_server_reply("_INBOX.a1") && !is_server_reply("_GR_.c.s._INBOX.a") && !is_server_reply("$JSC.R."));
    }

    #[test]
    fn a_kept_stream_has_a_valid_name_that_shows_its_mirror() {
        let long = "ü".repeat(127);
        assert!(is_jetstream_name(&kept(&long, 1, 2)) && is_kept_of(&kept(&long, 1, 2), &long));
        assert!(!is_kept_of(&kept("A_B", 1, 2), "A"));
        assert_ne!(kept("A", 1, 2), kept("A", 1, 3));
    }
}
