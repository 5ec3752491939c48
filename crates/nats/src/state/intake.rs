//! How many messages a server lets wait for a stream (`max_buffered_msgs`, `max_buffered_size`).
//!
//! It drops what is more and takes the next, and does not say how many it allows. But that is the same for all its streams. So it
//! is tried where no app listens: the state stream is sent messages that it refuses, faster than it can do that
//! ([0018](../../../../docs/decisions/0018-bursts-for-replicated-streams.md)).

use std::time::Duration;

use bytes::Bytes;

use super::StateStore;
use super::subject::StateSubject;
use crate::fault::ServerFault;
use crate::raw::encode::Publish;
use crate::raw::js::{AnswerError, PubAck, QUESTION};

/// Messages that are sent. A quarter of them and more come to wait at once.
const TRIED: usize = 4096;
/// What each carries, so that a small limit of bytes shows too.
const BALLAST: &[u8] = &[0; 256];
/// How long their answers may take.
const ANSWER: Duration = Duration::from_secs(3);

/// What a server has shown of that.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Intake {
    /// It dropped nothing.
    Wide,
    /// It dropped some when at most so many waited.
    Narrow(usize),
}

impl StateStore {
    /// What a server that is alone lets wait; tried once after each of its starts. `None` when that failed. Cancel-safe.
    pub async fn intake(&self) -> Option<Intake> {
        let mut known = self.intake.lock().await;
        let server = self.client.server_id();
        if known.as_ref().is_none_or(|(of, _)| *of != server) {
            let intake = self.try_intake().await?;
            tracing::debug!(?intake, "probed the JetStream ingest queue limit");
            *known = Some((server, intake));
        }
        known.as_ref().map(|(_, intake)| *intake)
    }

    async fn try_intake(&self) -> Option<Intake> {
        let (subject, payload) = (StateSubject::Address(self.node).of(self.node), Bytes::from_static(BALLAST));
        let question = Publish { subject: subject.as_bytes(), reply: None, headers: &[QUESTION], payload: &payload };
        let mut lent = self.client.pool.lend().await.ok()?;
        let exchange = lent.exchange().ok()?;
        let answers = exchange.ask_each(std::iter::repeat_n(question, TRIED), ANSWER).await.ok()?;
        let mut dropped = Vec::with_capacity(TRIED);
        for answer in &answers {
            let Err(AnswerError::Server { err_code, description, .. }) = PubAck::read(answer) else { return None };
            dropped.push(ServerFault::answered(err_code.into(), &description) == ServerFault::Overrun);
        }
        Some(shown_by(&dropped))
    }
}

/// A stream takes all that waits at once. So each run of messages that ends with a dropped one has filled the queue.
fn shown_by(dropped: &[bool]) -> Intake {
    if !dropped.contains(&true) {
        return Intake::Wide;
    }
    let runs = dropped.rsplit(|is_dropped| *is_dropped).skip(1).map(<[bool]>::len);
    Intake::Narrow(runs.filter(|len| *len > 0).min().unwrap_or(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shortest_run_before_a_drop_is_what_may_wait() {
        let shown = |text: &str| shown_by(&text.bytes().map(|byte| byte == b'x').collect::<Vec<_>>());
        assert_eq!(shown("......"), Intake::Wide);
        assert_eq!(shown(".....xx...x."), Intake::Narrow(3));
        assert_eq!(shown("xxx"), Intake::Narrow(1));
    }
}
