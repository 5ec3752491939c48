//! Verifies the signatures and order of the messages that a stream holds.

use rhio_core::messages::signed::SubjectMapping;
use rhio_core::settings::nats::Nats;
use rhio_nats::client::connect::{ConnectSettings, connect};

use crate::reading::{InspectError, Reader};
use crate::received::{Received, Report, Verifier};

/// Reads a stream from its first message to its current last one, and verifies each.
pub struct Inspection {
    reader: Reader,
    verifier: Verifier,
    /// The counts so far.
    pub report: Report,
}

impl Inspection {
    /// Starts reading a stream's messages under a filter; `>` selects all.
    ///
    /// # Errors
    /// If the stream does not exist, or a NATS request fails.
    pub async fn open(settings: Nats, stream: &str, filter: &str) -> Result<Self, InspectError> {
        let client = connect(&settings, "client", ConnectSettings::default()).await?;
        let reader = Reader::open(&client, &settings, stream, filter, 1, false).await?;
        Ok(Self { reader, verifier: Verifier::default(), report: Report::default() })
    }

    /// Also verifies messages that rhio stores under a subscription's `local_subject`.
    #[must_use]
    pub fn with_mappings(mut self, mappings: impl IntoIterator<Item = SubjectMapping>) -> Self {
        self.verifier.mappings.extend(mappings);
        self
    }

    /// The next message with its stream sequence; `None` at the end.
    ///
    /// # Errors
    /// If a NATS request fails.
    pub async fn next(&mut self) -> Result<Option<(u64, Received)>, InspectError> {
        let Some(found) = self.reader.next().await? else { return Ok(None) };
        let received = self.verifier.receive(found.subject, found.headers, found.payload);
        self.report.add(&received.verdict);
        Ok(Some((found.seq, received)))
    }
}
