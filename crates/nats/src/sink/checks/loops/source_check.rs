//! Runs when the records that rhio writes also reach a second stream with the name of their source stream. It decides
//! whether that suspect is the source itself, so that writing would loop.
//!
//! The suspect is the source if it has the source's `Created` time, or a message with the sequence and timestamp that
//! one of the records had at the source.

use rhio_core::log::descriptor::Source;

use super::REQUEST_TIMEOUT;
use crate::client::Client;
use crate::jetstream::JetStream;
use crate::jetstream::wire::{GetRequest, StoredMessage};
use crate::sink::destination::Destination;
use crate::sink::error::{Overlap, OverlapKind};

/// The result of asking the suspect for one message.
enum Lookup {
    Found(StoredMessage),
    Absent,
    Failed,
}

pub struct SourceCheck {
    client: Client,
    /// The API of the suspect's domain; `None` if it cannot be addressed from here.
    jetstream: Option<JetStream>,
    /// The source's `Created` time, in nanoseconds since the Unix epoch.
    source_created: u64,
    /// The error to report. `other` names the suspect, and `position` is a record's source sequence and timestamp.
    suspect: Overlap,
    /// The suspect's last sequence before the write, if known. A stream that ends before `position` is not the source.
    last_seq: Option<u64>,
}

impl SourceCheck {
    pub fn new(destination: &Destination, source: &Source, suspect: Overlap, last_seq: Option<u64>) -> Self {
        let client = destination.client.clone();
        // A suspect in the destination's domain is in another account or JetStream, where requests cannot reach it. One
        // without a domain is reachable only if that is the JetStream of the connected server.
        let jetstream = match suspect.other.domain.as_str() {
            domain if domain == destination.id.domain => None,
            "" => client.is_remote_domain().then(|| client.jetstream.in_domain(None)),
            domain => Some(client.jetstream.in_domain(Some(domain))),
        };
        Self { client, jetstream, source_created: source.created, suspect, last_seq }
    }

    /// Returns the suspect's domain if it is not the source. Fails if it is, or if that cannot be ruled out. `copy_seq`
    /// is where the suspect has stored one of the records.
    pub async fn run(mut self, copy_seq: Option<u64>) -> Result<String, Overlap> {
        let position = self.suspect.position;
        if self.last_seq.is_some_and(|last| last < position.seq.0) {
            return Ok(self.suspect.other.domain);
        }
        let (created, original) = tokio::join!(self.created(), self.message(position.seq.0));
        // Either match suffices: restores and edits change `Created`, and the message may be gone.
        let has_original = matches!(&original, Lookup::Found(message) if message.time == position.time);
        if created == Some(self.source_created) || has_original {
            self.suspect.kind = OverlapKind::Source;
        } else if matches!((created, original), (_, Lookup::Found(_)) | (Some(_), Lookup::Absent)) {
            // It has another message at that sequence, or it has none and a different `Created` time.
            return Ok(self.suspect.other.domain);
        }
        // The leaf node connection may carry only some subjects, so report one that has crossed it.
        if let Some(seq) = copy_seq
            && let Lookup::Found(StoredMessage { subject: Ok(subject), .. }) = self.message(seq).await
        {
            self.suspect.subject = subject;
        }
        Err(self.suspect)
    }

    /// The suspect's `Created` time; `None` if the request fails.
    async fn created(&self) -> Option<u64> {
        let jetstream = self.jetstream.as_ref()?;
        let mut pooled = self.client.pool.checkout().await.ok()?;
        let mut requests = jetstream.over(&mut pooled, REQUEST_TIMEOUT);
        requests.stream_info(&self.suspect.other.name).await.ok()?.created()
    }

    async fn message(&self, seq: u64) -> Lookup {
        let Some(jetstream) = &self.jetstream else { return Lookup::Failed };
        let Ok(mut pooled) = self.client.pool.checkout().await else { return Lookup::Failed };
        let mut requests = jetstream.over(&mut pooled, REQUEST_TIMEOUT);
        match requests.get_message(&self.suspect.other.name, &GetRequest { seq, filter: None }).await {
            Ok(Some(message)) => Lookup::Found(message),
            Ok(None) => Lookup::Absent,
            Err(_) => Lookup::Failed,
        }
    }
}
