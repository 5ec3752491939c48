//! Stores the positions after which the source's clock went back, as the IO of [`rhio_messages_proto::subscriber::peaks`].

use rhio_core::id::{LogId, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::operation::Operation;
use rhio_core::log::record::Position;
use rhio_messages_proto::identity::peaks;
use rhio_messages_proto::subscriber::peaks::StoredPeaks;

use super::error::SessionError;
use super::recovery::Recovery;
use super::session::Session;
use crate::broken::Broken;
use crate::nats::Lost;

fn subject(session: &Session<'_>, log: LogId) -> String {
    format!("peaks.{log}.{}", session.id)
}

async fn load(session: &Session<'_>, log: LogId) -> Result<Option<Vec<Position>>, Lost> {
    let stored = session.nats.state(Some(subject(session, log))).await?.pop();
    Ok(stored.map(|message| {
        let pairs: Vec<[u64; 2]> = serde_json::from_slice(&message.payload).expect("positions");
        pairs.into_iter().map(|[seq, time]| Position { seq: SourceSeq(seq), time }).collect()
    }))
}

/// Stores the peaks of an operation that follows the record at `previous`. This must precede its checkpoint.
pub async fn store(session: &Session<'_>, previous: Position, operation: &Operation) -> Result<(), Lost> {
    let new = peaks::find(previous, operation.records().iter().map(|entry| entry.position));
    if new.is_empty() || session.breaks(Broken::SkipPeaks) {
        return Ok(());
    }
    let mut stored = load(session, operation.log()).await?.unwrap_or_default();
    peaks::merge(&mut stored, new);
    let pairs: Vec<_> = stored.iter().map(|peak| [peak.seq.0, peak.time]).collect();
    let record = serde_json::to_vec(&pairs).expect("JSON");
    session.nats.put(&subject(session, operation.log()), record.into(), None).await.map(drop)
}

impl StoredPeaks for Recovery<'_> {
    async fn peaks(&self, log: &LogDescriptor) -> Result<Option<Vec<Position>>, SessionError> {
        Ok(load(&self.session, log.id()).await?)
    }
}
