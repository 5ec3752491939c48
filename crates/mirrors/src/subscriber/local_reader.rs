//! Reads a local stream up to the end that it had at the start, for a feeder.

use std::collections::VecDeque;

use rhio_core::log::record::RecordParts;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::span::Message;
use rhio_nats::mirror::reader::Reader;
use rhio_nats::mirror::stream::Description;
use rhio_nats::read::ScannedMessage;
use tokio::time::timeout;

use crate::context::Context;
use crate::error::Error;

pub struct LocalReader<'a> {
    cx: &'a Context,
    reader: Reader,
    state: StreamState,
    through: u64,
    /// The messages that may be left.
    remaining: u64,
    buffered: VecDeque<ScannedMessage>,
}

impl<'a> LocalReader<'a> {
    pub async fn open(cx: &'a Context, name: &str, stream: &Description, after: u64) -> Result<Self, Error> {
        let reader = Reader::open(&cx.client, name, stream, after).await?;
        let state = stream.state;
        Ok(Self { cx, reader, state, through: after, remaining: state.messages, buffered: VecDeque::new() })
    }

    pub async fn next(&mut self) -> Result<Option<Message>, Error> {
        while self.buffered.is_empty() && self.through < self.state.last && self.remaining > 0 {
            let mut run = match timeout(self.cx.check_interval(), self.reader.ready()).await {
                Ok(ready) => ready.map(|()| self.reader.read())?.await?,
                Err(_) => None,
            };
            if run.is_none() {
                run = self.reader.read_gap(&self.state).await?;
            }
            let Some(run) = run else { continue };
            self.through = run.through;
            self.remaining = self.remaining.saturating_sub(run.messages.len() as u64);
            self.buffered = run.messages.into();
        }
        Ok(self.buffered.pop_front().map(|message| {
            let position = message.position();
            let ScannedMessage { subject, headers, payload, .. } = message;
            Message { position, parts: RecordParts { subject, headers, payload } }
        }))
    }
}
