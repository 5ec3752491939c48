//! Tracks the objects whose metadata has arrived without their chunks.
//!
//! That is harmless if the source has overwritten the object meanwhile: it has purged the chunks, while the author still
//! sends the metadata from its cache. So an object is reported only if no newer metadata follows.

use std::collections::HashMap;
use std::time::Duration;

use rhio_replication::status::EntryStatus;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};
use tokio::time::Instant;

use super::uploads::{MAX_UPLOADS, MessageRef};

/// Longer than an author serves messages from its cache, so that a probe then reads the source stream.
const GRACE: Duration = Duration::from_secs(6);

pub struct ChunklessObjects {
    status: EntryStatus,
    /// By metadata subject, with the end of the grace period.
    pending: HashMap<String, (MessageRef, Instant)>,
}

impl ChunklessObjects {
    pub fn new(status: EntryStatus) -> Self {
        Self { status, pending: HashMap::new() }
    }

    pub fn add(&mut self, subject: &str, metadata: MessageRef, now: Instant) {
        if self.pending.len() < MAX_UPLOADS {
            self.pending.insert(subject.to_owned(), (metadata, now + GRACE));
        } else {
            self.report(subject);
        }
    }

    /// Newer metadata has arrived.
    pub fn remove(&mut self, subject: &str) {
        self.pending.remove(subject);
    }

    pub fn next_due(&self, now: Instant) -> Option<(String, MessageRef)> {
        let (subject, (metadata, _)) = self.pending.iter().find(|(_, (_, due))| *due <= now)?;
        Some((subject.clone(), *metadata))
    }

    /// Reports the object, unless its metadata is gone at the source or has been replaced here.
    pub fn resolve(&mut self, subject: &str, metadata: MessageRef, is_gone: bool) {
        if self.pending.get(subject).is_some_and(|(pending, _)| *pending == metadata) {
            self.remove(subject);
            if !is_gone {
                self.report(subject);
            }
        }
    }

    fn report(&self, subject: &str) {
        let message =
            format!("object '{subject:.200}' has no chunks in the destination stream; put it again at the source");
        self.status.report_error(&Diagnostic::new(ErrorCode::MessagesLost, message));
    }
}

impl Drop for ChunklessObjects {
    /// The next session would not know of them.
    fn drop(&mut self) {
        self.pending.keys().for_each(|subject| self.report(subject));
    }
}
