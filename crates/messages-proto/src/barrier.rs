//! Decides whether nodes have signed for the messages that a stream held at one moment.
//!
//! A receipt's ranges count only for the sequences that its log lists, so the caller passes both.

use rhio_core::ranges::Ranges;
use rhio_core::receipts::missing::{MissingItems, Reason};

/// What a message that no log lists turns out to be.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum UnlistedMessage {
    /// A replica of another author's message. It is not waited for.
    Foreign,
    /// No publication covers its subject.
    Unpublished,
    /// It is still to be signed, unless it is rejected.
    Own,
}

/// The messages that a wait is about.
#[derive(Debug, Default)]
pub struct MessageBarrier {
    present: Ranges,
    foreign: Ranges,
    unpublished: Ranges,
    classified: Ranges,
    is_queue: bool,
    /// For each node, what it has signed for at any time during the wait.
    seen: Vec<Ranges>,
}

impl MessageBarrier {
    /// Waits for `nodes` nodes to sign for these sequences.
    pub fn new(present: Ranges, is_queue: bool, nodes: usize) -> Self {
        Self { present, is_queue, seen: vec![Ranges::default(); nodes], ..Self::default() }
    }

    /// The sequences that the stream held.
    pub fn present(&self) -> &Ranges {
        &self.present
    }

    /// How many of them are other authors' messages.
    pub fn foreign(&self) -> u64 {
        self.foreign.count()
    }

    /// The sequences up to `examined` that have to be read and [classified](Self::classify).
    pub fn unclassified(&self, listed: &Ranges, examined: u64) -> Ranges {
        self.present.within(0..examined.saturating_add(1)).minus(listed).minus(&self.classified)
    }

    pub fn classify(&mut self, seq: u64, kind: UnlistedMessage) {
        match kind {
            UnlistedMessage::Foreign => self.foreign.insert_one(seq),
            UnlistedMessage::Unpublished => self.unpublished.insert_one(seq),
            UnlistedMessage::Own => {}
        }
    }

    /// These sequences need not be read again.
    pub fn set_classified(&mut self, sequences: &Ranges) {
        self.classified = self.classified.union(sequences);
    }

    /// What is missing. `signed` has each node's covered sequences, and `first` is the stream's first sequence by now.
    pub fn evaluate(&mut self, listed: &Ranges, signed: &[Ranges], first: u64) -> MissingItems {
        let mut tally = MissingItems::default();
        let needed = self.present.minus(&self.foreign);
        tally.add_sequences(None, Reason::Unpublished, &self.unpublished.minus(listed));
        let mut unsigned = needed.minus(listed).minus(&self.unpublished);
        for (node, (signed, seen)) in signed.iter().zip(&mut self.seen).enumerate() {
            *seen = seen.union(signed);
            // Under the same limits, the destination drops a message soon after the source does.
            let expired = seen.within(0..if self.is_queue { 0 } else { first });
            let lacking = needed.intersection(listed).minus(signed).minus(&expired);
            tally.add_sequences(Some(node), Reason::NoReceipt, &lacking);
        }
        // Their log may have been dropped since.
        let expired = self.seen.iter().fold(unsigned.within(0..first), |all, seen| all.intersection(seen));
        if !self.is_queue {
            unsigned = unsigned.minus(&expired);
        }
        tally.add_sequences(None, Reason::Unsigned, &unsigned);
        tally
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn missing(tally: MissingItems) -> Vec<(Option<usize>, Reason, String)> {
        tally.0.into_iter().map(|missing| (missing.node, missing.reason, missing.examples.join(","))).collect()
    }

    #[test]
    fn every_own_message_needs_a_log_and_each_nodes_receipt() {
        let mut barrier = MessageBarrier::new((1..11).into(), false, 2);
        let listed = Ranges::from(1..7);
        assert_eq!(barrier.unclassified(&listed, 8), (7..9).into());
        barrier.classify(7, UnlistedMessage::Foreign);
        barrier.classify(8, UnlistedMessage::Unpublished);
        let expected = [
            (None, Reason::Unpublished, "8".to_owned()),
            (Some(1), Reason::NoReceipt, "1-2".to_owned()),
            (None, Reason::Unsigned, "9-10".to_owned()),
        ];
        assert_eq!(missing(barrier.evaluate(&listed, &[(1..7).into(), (3..7).into()], 1)), expected);
    }

    #[test]
    fn a_withdrawn_receipt_counts_only_for_what_has_expired_at_the_source() {
        for (is_queue, lacking) in [(false, "3-4"), (true, "1-4")] {
            let (mut barrier, listed) = (MessageBarrier::new((1..11).into(), is_queue, 1), Ranges::from(1..11));
            barrier.evaluate(&listed, &[(1..9).into()], 1);
            let tally = barrier.evaluate(&listed, &[(5..11).into()], 3);
            assert_eq!(missing(tally), [(Some(0), Reason::NoReceipt, lacking.to_owned())]);
        }
    }
}
