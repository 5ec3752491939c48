//! What a destination stream guarantees, and how it is therefore written.

use std::fmt;

use super::burst;
use crate::log::record::Position;

/// How far the clocks of a cluster's servers may differ, in nanoseconds.
const MAX_CLOCK_SKEW_NANOS: u64 = 2_000_000_000;

/// What a destination stream and the servers in front of it guarantee.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamCapabilities {
    /// It acknowledges messages.
    pub acks: bool,
    /// A message that is out of order can be deleted.
    pub deletes: bool,
    /// It removes messages once they are consumed.
    pub is_queue: bool,
    /// Its limits may remove a message soon after it was stored.
    pub is_short_lived: bool,
    /// It may silently drop one message and store the next: it is in a cluster, or behind a leaf node.
    pub may_drop: bool,
    /// Its limits may reject one message and admit the next.
    pub may_reject: bool,
}

impl StreamCapabilities {
    /// The fastest strategy that is safe. A subscription's options and fast ingest both need bursts.
    pub fn strategy(self, options: WriteOptions, allows_batches: bool) -> WriteStrategy {
        let is_lossless = self.acks && self.deletes && !self.is_queue && !self.may_drop && !self.may_reject;
        if is_lossless && !allows_batches && options == WriteOptions::default() {
            WriteStrategy::Pipelined
        } else {
            WriteStrategy::Bursts
        }
    }

    /// Whether a write has to be checkpointed at once, because recovery might not find it in the stream.
    pub fn forgets_writes(self) -> bool {
        self.is_queue || self.is_short_lived
    }

    /// How many jobs a queue can have stored ahead of one that it has dropped. Among so few, recovery cannot tell that job
    /// from a consumed one. Other streams consume nothing, and return 0.
    pub fn max_overtaking_jobs(self, options: WriteOptions, allows_batches: bool) -> usize {
        if !self.is_queue || allows_batches || options.strict_order || options.exclusive {
            0
        } else if self.deletes && !options.deduplicate {
            // They are the rest of one burst, and are deleted before the next.
            burst::MAX_RECORDS - 1
        } else {
            usize::MAX
        }
    }

    /// Whether the message at a checkpoint's sequence confirms that checkpoint. `stored` and `committed` are the times at
    /// which NATS stored the message and the checkpoint, in nanoseconds.
    ///
    /// A power cut can bring back a checkpoint from before the stream was refilled. Its sequence may hold an earlier message then.
    pub fn confirms(self, message: Position, stored: u64, through: Position, committed: u64) -> bool {
        let skew = if self.may_drop { MAX_CLOCK_SKEW_NANOS } else { 0 };
        // A later timestamp means that the source has reused the sequence, or that its clock went back.
        let is_covered = message.seq <= through.seq && (message.time <= through.time || stored <= committed);
        message == through || is_covered && stored <= committed.saturating_add(skew)
    }

    /// Whether the next session may skip what the stream acknowledged after the last checkpoint, without finding it there.
    pub fn trusts_acks_after(self, end: SessionEnd) -> bool {
        match end {
            SessionEnd::Rejected => true,
            SessionEnd::Interrupted { has_uncommitted } => has_uncommitted && self.is_queue,
            SessionEnd::DestinationLost => false,
        }
    }
}

impl fmt::Display for StreamCapabilities {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let limits = [
            (!self.acks, "no acks"),
            (!self.deletes, "denies deletes"),
            (self.is_queue, "removes consumed messages"),
            (self.is_short_lived, "short retention"),
            (self.may_drop, "clustered or behind a leaf node"),
            (self.may_reject, "may reject messages"),
        ];
        let limits: Vec<_> = limits.into_iter().filter_map(|(applies, text)| applies.then_some(text)).collect();
        if limits.is_empty() { f.write_str("no restrictions") } else { f.write_str(&limits.join(", ")) }
    }
}

/// What a subscription asks of its writes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct WriteOptions {
    /// Nothing else writes to the stream.
    pub exclusive: bool,
    /// Each message gets a `Nats-Msg-Id`.
    pub deduplicate: bool,
    /// Only one message is in flight, unless the server enforces the order.
    pub strict_order: bool,
}

impl WriteOptions {
    /// Whether each write carries a condition that keeps it from being stored twice. Such a message is never deleted
    /// and rewritten.
    pub fn is_idempotent(self) -> bool {
        self.exclusive || self.deduplicate
    }
}

/// How the writer learns that a batch is stored, whole and in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WriteStrategy {
    /// Many messages are in flight, and each is acknowledged.
    Pipelined,
    /// Short bursts, each confirmed before the next.
    Bursts,
}

impl fmt::Display for WriteStrategy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Pipelined => "pipelined, one ack per message",
            Self::Bursts => "confirmed bursts",
        })
    }
}

/// Why a session ended before its writes were checkpointed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SessionEnd {
    /// The server rejected a message. It keeps those that it acknowledged before.
    Rejected,
    /// The cause was not the destination: a peer, a pause or a shutdown.
    Interrupted {
        /// The drain timed out.
        has_uncommitted: bool,
    },
    /// The destination failed, and may have lost what it acknowledged.
    DestinationLost,
}

#[cfg(test)]
mod tests {
    use super::*;

    const PLAIN: StreamCapabilities = StreamCapabilities {
        acks: true,
        deletes: true,
        is_queue: false,
        is_short_lived: false,
        may_drop: false,
        may_reject: false,
    };

    #[test]
    fn only_a_lossless_stream_is_pipelined() {
        let plain = WriteOptions::default();
        assert_eq!(PLAIN.strategy(plain, false), WriteStrategy::Pipelined);
        assert_eq!(
            StreamCapabilities { is_short_lived: true, ..PLAIN }.strategy(plain, false),
            WriteStrategy::Pipelined
        );
        assert_eq!(PLAIN.strategy(plain, true), WriteStrategy::Bursts);
        assert_eq!(PLAIN.strategy(WriteOptions { deduplicate: true, ..plain }, false), WriteStrategy::Bursts);
        for lossy in [
            StreamCapabilities { acks: false, ..PLAIN },
            StreamCapabilities { deletes: false, ..PLAIN },
            StreamCapabilities { is_queue: true, ..PLAIN },
            StreamCapabilities { may_drop: true, ..PLAIN },
            StreamCapabilities { may_reject: true, ..PLAIN },
        ] {
            assert_eq!(lossy.strategy(plain, false), WriteStrategy::Bursts, "{lossy}");
        }
    }

    #[test]
    fn only_enforced_order_or_deletes_limit_the_jobs_ahead_of_a_dropped_one() {
        let queue = StreamCapabilities { is_queue: true, ..PLAIN };
        let plain = WriteOptions::default();
        assert_eq!(queue.max_overtaking_jobs(plain, true), 0);
        assert_eq!(queue.max_overtaking_jobs(WriteOptions { strict_order: true, ..plain }, false), 0);
        assert_eq!(queue.max_overtaking_jobs(WriteOptions { exclusive: true, ..plain }, false), 0);
        assert_eq!(queue.max_overtaking_jobs(plain, false), 127);
        assert_eq!(queue.max_overtaking_jobs(WriteOptions { deduplicate: true, ..plain }, false), usize::MAX);
        assert_eq!(StreamCapabilities { deletes: false, ..queue }.max_overtaking_jobs(plain, false), usize::MAX);
    }

    #[test]
    fn acks_of_a_lost_destination_are_never_trusted() {
        let (queue, interrupted) =
            (StreamCapabilities { is_queue: true, ..PLAIN }, SessionEnd::Interrupted { has_uncommitted: true });
        assert!(queue.trusts_acks_after(interrupted) && !PLAIN.trusts_acks_after(interrupted));
        assert!(PLAIN.trusts_acks_after(SessionEnd::Rejected) && !queue.trusts_acks_after(SessionEnd::DestinationLost));
    }
}
