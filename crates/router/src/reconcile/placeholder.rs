//! Placeholders give a status to subscriptions that cannot start, because the peer that they name has not joined or
//! they overlap another one.

use rhio_objects::subscription::{keys::KeyMap, title};
use rhio_replication::status::EntryStatus;
use tracing::error_span;

use super::names::BlockedSubscription;

/// Stands in for a subscription until it can start.
#[derive(Clone, Debug)]
pub struct Placeholder {
    pub entry: BlockedSubscription,
    pub status: EntryStatus,
}

impl Placeholder {
    /// The id ends with the author's name, whereas that of a running subscription ends with its key.
    pub fn new(entry: BlockedSubscription) -> Self {
        let (status, label, pattern, is_paused) = match &entry {
            BlockedSubscription::Subject(entry) => {
                let subject = &entry.subject;
                let stream = &entry.stream;
                let author = &entry.author;
                let id = format!("subscription:subject:{subject}:{stream}:{author}");
                let span = error_span!(parent: None, "subscription", subscription = %id, %stream, %subject, peer_name = %author);
                let name = format!("subscription to '{subject}' from {author} into stream '{stream}'");
                (EntryStatus::new(id, name, span), &entry.name, &entry.pattern, entry.paused)
            }
            BlockedSubscription::Bucket(entry) => {
                let bucket = entry.local_bucket.as_deref().unwrap_or_default();
                let author = &entry.author;
                let (remote, local) = KeyMap::of(entry).source_and_destination(&entry.remote_bucket, bucket);
                let id = format!("subscription:bucket:{remote}:{local}:{author}");
                let span = error_span!(parent: None, "subscription", subscription = %id, %bucket, peer_name = %author);
                let name = title(&remote, &author.to_string(), &local);
                (EntryStatus::new(id, name, span), &entry.name, &entry.pattern, entry.paused)
            }
        };
        status.set_label(label.clone());
        status.set_pattern(pattern.clone());
        status.set_paused(is_paused);
        Self { entry, status }
    }
}
