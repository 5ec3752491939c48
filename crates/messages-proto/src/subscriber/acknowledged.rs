//! The writes that a destination has acknowledged and no checkpoint covers. Once they are consumed, nothing else shows them.

use rhio_core::id::LocalSeq;
use rhio_core::log::descriptor::LogDescriptor;
use rhio_core::log::record::Position;

use super::applier::{Applier, PendingLosses};
use super::readers::StoredMessage;
use super::writer::Writer;

/// What a session that ended without a checkpoint leaves to the next.
#[derive(Clone, Debug)]
pub struct Acknowledged {
    pub log: LogDescriptor,
    /// The destination's last sequence then. If the stream now ends before that, it was restored from a backup.
    pub local: LocalSeq,
    /// The sequence of the last of them. A power cut can free it for another client's message.
    pub last_ack: Option<LocalSeq>,
    pub through: Position,
    /// The messages up to there that were lost at the source.
    pub losses: PendingLosses,
}

impl Acknowledged {
    /// The acks of a session that has ended; `None` if its checkpoint covers them.
    pub fn of(log: &LogDescriptor, writer: &Writer, applier: &Applier) -> Option<Self> {
        let (through, local) =
            writer.acknowledged().filter(|(through, _)| applier.durable().through.seq < through.seq)?;
        let losses = applier.pending_losses(through);
        Some(Self { log: log.clone(), local, last_ack: writer.last_ack(), through, losses })
    }

    /// Whether the message at [`last_ack`](Self::last_ack) shows that the destination has lost them.
    pub fn is_refuted_by(&self, message: &StoredMessage) -> bool {
        message.position_in(&self.log.incarnation()).is_none()
    }

    /// Whether a log can list these messages. An author that has lost their log signs them again in another.
    pub fn applies_to(&self, log: &LogDescriptor) -> bool {
        log.author == self.log.author && log.about == self.log.about
    }

    /// Whether a log has all of them up to a position. Another log may reuse their sequences for newer messages.
    pub fn is_covered_by(&self, log: &LogDescriptor, through: Position) -> bool {
        if *log == self.log {
            self.through.seq <= through.seq
        } else {
            self.applies_to(log) && (self.through.time, self.through.seq) <= (through.time, through.seq)
        }
    }
}

#[cfg(test)]
mod tests {
    use rhio_core::id::SourceSeq;

    use super::*;
    use crate::subscriber::tests::site::{Log, Site, at, descriptor, source_message};

    fn kept() -> Acknowledged {
        let local = LocalSeq(9);
        let losses = PendingLosses::default();
        Acknowledged { log: descriptor(1, 5, 1), local, last_ack: Some(local), through: at(7), losses }
    }

    #[test]
    fn acks_apply_to_every_log_of_the_same_stream() {
        assert_eq!([4, 5, 6].map(|epoch| kept().applies_to(&descriptor(1, epoch, 1))), [true; 3]);
        assert!(!kept().applies_to(&descriptor(1, 6, 2)), "the stream was re-created");
        assert!(!kept().applies_to(&descriptor(2, 6, 1)), "another author");
    }

    #[test]
    fn only_a_message_from_the_same_source_can_have_the_last_acks_sequence() {
        let mut site = Site::new(Log::new(1, []));
        site.replicate(&descriptor(1, 5, 1), [7]);
        site.replicate(&descriptor(2, 5, 1), [7]);
        site.append(source_message(7));
        let refutations: Vec<_> = site.messages.iter().map(|message| kept().is_refuted_by(message)).collect();
        assert_eq!(refutations, [false, true, true]);
    }

    #[test]
    fn another_log_passes_acks_by_time() {
        let reused = Position { seq: SourceSeq(2), ..at(9) };
        let covers = |epoch| [at(6), at(7), reused].map(|to| kept().is_covered_by(&descriptor(1, epoch, 1), to));
        assert_eq!(covers(5), [false, true, false]);
        assert_eq!(covers(6), [false, true, true]);
    }
}
