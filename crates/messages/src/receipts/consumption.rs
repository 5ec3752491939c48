//! Distinguishes the consumption of a destination work queue from a purge, so that this node does not confirm purged
//! messages to their author. A consumed message was delivered first, so removals that exceed the deliveries are a purge.

use rhio_nats::source::inspect::Deliveries;

#[derive(Debug, Default)]
pub struct Consumption(Option<Sample>);

#[derive(Debug)]
struct Sample {
    removed: u64,
    deliveries: Deliveries,
    /// How many more removals those deliveries can account for.
    credit: u64,
}

impl Consumption {
    /// Whether another sample can change anything: messages have left, or the credit exceeds the unacknowledged
    /// deliveries and so has to shrink. `removed` counts the messages that have ever left the queue.
    pub fn needs_sample(&self, removed: u64) -> bool {
        self.0.as_ref().is_none_or(|last| last.removed != removed || last.credit > last.deliveries.ack_pending)
    }

    /// Adds a sample, whose `deliveries` were read after `removed`. Returns whether messages have left undelivered since the last.
    pub fn is_purged(&mut self, removed: u64, deliveries: Deliveries) -> bool {
        let total = total(&deliveries);
        let Some(last) =
            self.0.take().filter(|last| last.removed <= removed && continues(&last.deliveries, &deliveries))
        else {
            self.0 = Some(Sample { removed, deliveries, credit: total });
            return false;
        };
        let added = total.saturating_sub(self::total(&last.deliveries));
        let balance = last.credit.saturating_add(added).checked_sub(removed - last.removed);
        // Redeliveries remove nothing, so credit lasts only while its messages may be unacknowledged.
        let outstanding = last.deliveries.ack_pending.saturating_add(added);
        let credit = balance.map_or(outstanding, |balance| balance.min(outstanding));
        self.0 = Some(Sample { removed, deliveries, credit });
        balance.is_none()
    }
}

/// The removals that are accounted for: all deliveries, and the messages that rhio itself deleted to restore the order.
fn total(deliveries: &Deliveries) -> u64 {
    deliveries.by_consumer.values().fold(deliveries.own_deletes, |sum, count| sum.saturating_add(*count))
}

/// Whether every earlier counter is still there. A deleted or rolled back consumer may have consumed anything.
fn continues(before: &Deliveries, now: &Deliveries) -> bool {
    let has_grown = |(name, count): (&String, &u64)| now.by_consumer.get(name).is_some_and(|now| now >= count);
    before.own_deletes <= now.own_deletes && before.by_consumer.iter().all(has_grown)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The verdicts for samples of removed messages, a consumer's name, its deliveries and its unacknowledged messages.
    fn verdicts<const N: usize>(samples: [(u64, &str, u64, u64); N]) -> [bool; N] {
        let mut consumption = Consumption::default();
        samples.map(|sample| {
            let (removed, name, delivered, ack_pending) = sample;
            let by_consumer = [(name.to_owned(), delivered)].into();
            consumption.is_purged(removed, Deliveries { by_consumer, ack_pending, own_deletes: 0 })
        })
    }

    #[test]
    fn a_late_removal_is_consumption_and_an_undelivered_one_is_not() {
        let samples = [(0, "a", 0, 0), (2, "a", 5, 1), (4, "a", 5, 1), (5, "a", 5, 0), (6, "a", 5, 0)];
        assert_eq!(verdicts(samples), [false, false, false, false, true]);
    }

    #[test]
    fn earlier_redeliveries_hide_no_purge() {
        assert_eq!(verdicts([(1, "a", 9, 0), (1, "a", 9, 0), (2, "a", 9, 0)]), [false, false, true]);
    }

    #[test]
    fn a_replaced_consumer_starts_a_new_balance() {
        assert_eq!(verdicts([(0, "a", 0, 0), (7, "b", 0, 0), (8, "b", 0, 0)]), [false, false, true]);
    }
}
