//! Flow control and loss detection for one end of a link. Core NATS keeps the order of messages but may drop them, and nothing is
//! retransmitted: a gap ends the link.

use std::time::Duration;

use serde::{Deserialize, Serialize};
use thiserror::Error;

/// Data frames that may be unacknowledged.
pub const WINDOW: u64 = 16;
/// The heartbeat interval.
pub const TICK: Duration = Duration::from_millis(500);
/// Ticks without a frame after which the other end is gone. Counting ticks tolerates a pause of this process.
const MAX_SILENT_TICKS: u32 = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    Data,
    /// Only acknowledges. As a heartbeat, it also reveals the loss of the frames before it.
    Ack,
    /// The sender has sent everything, and reads no more.
    Close,
    Reset,
}

/// The header of a message on a link.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Frame {
    /// Counts the sender's frames from 0.
    pub seq: u64,
    /// How many data frames the sender has consumed.
    pub consumed: u64,
    pub kind: Kind,
}

/// Why a link ended early.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum LinkError {
    #[error("NATS dropped a message")]
    Gap,
    #[error("the other end stopped responding")]
    Silent,
    #[error("the other end aborted the request")]
    Reset,
    #[error("failed to publish to NATS")]
    Publish,
}

/// The counters of one end.
#[derive(Debug, Default)]
pub struct Flow {
    sent: u64,
    received: u64,
    data_sent: u64,
    data_acked: u64,
    consumed: u64,
    reported: u64,
    silent_ticks: u32,
}

impl Flow {
    /// Whether the window has room for a data frame.
    pub fn can_send(&self) -> bool {
        self.data_sent.saturating_sub(self.data_acked) < WINDOW
    }

    /// The header of the next frame.
    pub fn send(&mut self, kind: Kind) -> Frame {
        let frame = Frame { seq: self.sent, consumed: self.consumed, kind };
        self.sent += 1;
        self.data_sent += u64::from(kind == Kind::Data);
        self.reported = self.consumed;
        frame
    }

    /// Takes a frame. `None` for a duplicate.
    pub fn receive(&mut self, frame: Frame) -> Result<Option<Kind>, LinkError> {
        match frame.kind {
            _ if frame.seq < self.received => Ok(None),
            Kind::Reset => Err(LinkError::Reset),
            _ if frame.seq > self.received => Err(LinkError::Gap),
            kind => {
                (self.received, self.data_acked, self.silent_ticks) = (frame.seq + 1, frame.consumed, 0);
                Ok(Some(kind))
            }
        }
    }

    /// Counts a data frame as consumed. Returns whether an acknowledgement is due.
    pub fn consume(&mut self) -> bool {
        self.consumed += 1;
        self.consumed - self.reported >= WINDOW / 4
    }

    /// Counts a [`TICK`]. An end that is not `expected` to continue gets only one silent tick.
    pub fn tick(&mut self, expected: bool) -> Result<(), LinkError> {
        self.silent_ticks += 1;
        if self.silent_ticks > if expected { MAX_SILENT_TICKS } else { 1 } { Err(LinkError::Silent) } else { Ok(()) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_consumption_opens_the_window() {
        let (mut sender, mut receiver) = (Flow::default(), Flow::default());
        for _ in 0..WINDOW {
            assert!(sender.can_send());
            assert_eq!(receiver.receive(sender.send(Kind::Data)), Ok(Some(Kind::Data)));
        }
        sender.receive(receiver.send(Kind::Ack)).unwrap();
        assert!(!sender.can_send());
        assert!((0..WINDOW).any(|_| receiver.consume()));
        sender.receive(receiver.send(Kind::Ack)).unwrap();
        assert!(sender.can_send());
    }

    #[test]
    fn a_heartbeat_reveals_a_loss_and_a_replay_is_no_heartbeat() {
        let (mut sender, mut receiver) = (Flow::default(), Flow::default());
        let first = sender.send(Kind::Data);
        receiver.receive(first).unwrap();
        for _ in 0..MAX_SILENT_TICKS {
            assert_eq!((receiver.tick(true), receiver.receive(first)), (Ok(()), Ok(None)));
        }
        assert_eq!(receiver.tick(true), Err(LinkError::Silent));
        sender.send(Kind::Data);
        assert_eq!(receiver.receive(sender.send(Kind::Ack)), Err(LinkError::Gap));
    }
}
