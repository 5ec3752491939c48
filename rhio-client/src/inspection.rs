//! Verifies what a stream holds.

use rhio_core::messages::signed::SubjectMapping;
use rhio_core::settings::nats::Nats;
use rhio_nats::connect::{ConnectSettings, connect};

use crate::reading::{InspectError, Reader};
use crate::received::{Received, Report, Verifier};

/// Reads what a stream holds now, from its first message to its last, and verifies each.
pub struct Inspection {
    reader: Reader,
    verifier: Verifier,
    /// What was found so far.
    pub report: Report,
}

impl Inspection {
    /// Begins with a stream's messages under a filter; `>` for all.
    ///
    /// # Errors
    /// When there is no such stream, or NATS does not answer.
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

    /// The next message with its number in the stream; `None` at the end.
    ///
    /// # Errors
    /// When NATS does not answer.
    pub async fn next(&mut self) -> Result<Option<(u64, Received)>, InspectError> {
        let Some(found) = self.reader.next().await? else { return Ok(None) };
        let received = self.verifier.receive(found.subject, found.headers, found.payload);
        self.report.add(&received.verdict);
        Ok(Some((found.seq, received)))
    }
}
