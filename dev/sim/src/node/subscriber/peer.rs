//! The provider's side of a comparison: its list of logs, and their manifests.

use std::cell::RefCell;
use std::time::Duration;

use rhio_core::log::operation::Operation;
use rhio_core::wire::{Frame, LogState, Pull};
use rhio_messages_proto::subscriber::readers::{OperationReader, ReadOperation};

use super::error::SessionError;
use crate::exec::Cx;
use crate::network::{Closed, Connection, SILENCE, Wire};

/// The provider while a log is opened.
pub struct Peer<'a> {
    pub conn: &'a Connection,
    /// The stream on which it lists its logs.
    pub watch: &'a Wire,
    pub logs: RefCell<Vec<LogState>>,
}

impl Peer<'_> {
    /// Takes the lists that have arrived. Runs that compare have no grants, so there are no other frames.
    pub fn refresh(&self) -> Result<(), Closed> {
        while let Some(Frame::Logs(logs)) = self.watch.receive()? {
            self.logs.replace(logs);
        }
        Ok(())
    }
}

/// A pull that acknowledges nothing. It is sent at the first read.
pub struct Operations {
    cx: Cx,
    conn: Connection,
    pull: Pull,
    wire: Option<Wire>,
}

impl Operations {
    pub fn new(cx: &Cx, conn: &Connection, pull: Pull) -> Self {
        Self { cx: cx.clone(), conn: conn.clone(), pull, wire: None }
    }
}

impl OperationReader for Operations {
    type Error = SessionError;

    async fn next(&mut self, grace: Option<Duration>) -> Result<Option<ReadOperation>, SessionError> {
        let wire = self.wire.get_or_insert_with(|| {
            let wire = self.conn.open();
            wire.send(&Frame::Pull(self.pull.clone()));
            wire
        });
        let timeout = grace.map_or(SILENCE, |grace| grace.as_nanos() as u64);
        loop {
            match self.cx.timeout(timeout, || wire.receive().transpose()).await.transpose()? {
                Some(Frame::Batch(batch)) => {
                    let operation = Operation::verify(batch.operation).expect("an honest author's operation");
                    return Ok(Some(ReadOperation { operation, slots: batch.slots }));
                }
                Some(Frame::Pruned { .. }) => {}
                Some(_) => return Err(SessionError::Refused),
                None if grace.is_some() => return Ok(None),
                None => return Err(SessionError::Stalled),
            }
        }
    }
}

impl Drop for Operations {
    fn drop(&mut self) {
        if let Some(wire) = &self.wire {
            wire.finish();
        }
    }
}
