//! Stores where the destination has uncommitted messages ahead of missing ones, so that recovery finds them again.

use rhio_core::id::{LocalSeq, SourceSeq};
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;
use rhio_messages_proto::subscriber::applier::EarlyRecords;

use super::session::Session;
use crate::nats::Lost;

fn subject(session: &Session<'_>, log: &LogDescriptor) -> String {
    format!("early.{}.{}", log.incarnation(), session.id)
}

pub async fn store(session: &Session<'_>, log: &LogDescriptor, early: EarlyRecords) -> Result<(), Lost> {
    let record = serde_json::to_vec(&[early.after.0, early.last.seq.0, early.last.time]).expect("JSON");
    session.nats.put(&subject(session, log), record.into(), None).await.map(drop)
}

pub async fn load(session: &Session<'_>, log: &LogDescriptor) -> Result<Option<EarlyRecords>, Lost> {
    // Every other simulated subscriber deletes such messages.
    if !session.destination.options.is_idempotent() {
        return Ok(None);
    }
    let stored = session.nats.state(Some(subject(session, log))).await?.pop();
    Ok(stored.map(|message| {
        let [after, seq, time]: [u64; 3] = serde_json::from_slice(&message.payload).expect("a range");
        EarlyRecords { after: LocalSeq(after), last: Position { seq: SourceSeq(seq), time } }
    }))
}
