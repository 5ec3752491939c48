//! Decisions of a consumer that many publications of one stream share.

use std::ops::RangeInclusive;
use std::time::Duration;

/// Publications of a stream share a consumer from this number on. Each own consumer makes the server scan the whole stream.
pub const MIN_PUBLICATIONS: usize = 8;
/// Bytes of the stream that a publication may be away from the shared consumer when it joins.
const MAX_DISTANCE: u64 = 32 << 20;
/// Linger for each message of a round. Rounds grow above 10,000 messages a second, and shrink to single messages below.
const LINGER_PER_MESSAGE: Duration = Duration::from_micros(100);
/// Linger for each further publication of a round: a stream's publications sign about 400 operations a second under load.
const LINGER_PER_PUBLICATION: Duration = Duration::from_micros(2_500);
const MAX_LINGER: Duration = Duration::from_millis(250);
/// By how many bytes the unwanted messages of a shared consumer may exceed the wanted ones.
const MAX_WASTE: usize = 16 << 20;
/// What a delivery costs beside its content, in bytes.
const DELIVERY_COST: usize = 256;

/// Detects a shared consumer that delivers more unwanted than wanted bytes.
#[derive(Clone, Copy, Debug, Default)]
pub struct UnwantedBytes(usize);

impl UnwantedBytes {
    pub fn record(&mut self, bytes: usize, is_wanted: bool) {
        let cost = bytes.saturating_add(DELIVERY_COST);
        self.0 = if is_wanted { self.0.saturating_sub(cost) } else { self.0.saturating_add(cost) };
    }

    /// Whether the publications should read alone. If so, the count restarts.
    pub fn take_excess(&mut self) -> bool {
        self.0 > MAX_WASTE && std::mem::take(&mut self.0) > 0
    }
}

/// How long to collect deliveries after a round with this many `messages` and `publications`. Each publication signs
/// one operation per round.
pub fn linger(messages: usize, publications: usize) -> Duration {
    let times = |unit: Duration, count: usize| unit.saturating_mul(u32::try_from(count).unwrap_or(u32::MAX));
    let for_publications = times(LINGER_PER_PUBLICATION, publications.saturating_sub(1));
    times(LINGER_PER_MESSAGE, messages).min(for_publications).min(MAX_LINGER)
}

/// The sequences at which a publication may join: those near the `shared` consumer, or without one, the range with the most
/// `candidates`. The consumer restarts at its earliest member, which delays the others.
pub fn join_range(shared: Option<u64>, candidates: &[u64], message_size: u64) -> RangeInclusive<u64> {
    let distance = MAX_DISTANCE / message_size.max(1);
    if let Some(shared) = shared {
        return shared.saturating_sub(distance)..=shared.saturating_add(distance);
    }
    let ranges = candidates.iter().map(|first| *first..=first.saturating_add(distance));
    ranges.max_by_key(|range| candidates.iter().filter(|seq| range.contains(seq)).count()).unwrap_or(0..=0)
}

/// A publication's part of the consumer's `pending` messages, estimated from its `own` among `all` of the last round.
pub fn pending_share(pending: u64, own: usize, all: usize) -> u64 {
    pending.saturating_mul(own as u64).div_ceil(all.max(1) as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rounds_grow_only_under_load_on_several_publications() {
        let settled = |rate: f64, publications: usize| {
            let next = |last: Duration, _| linger((rate * last.as_secs_f64()) as usize, publications);
            (0..100).fold(Duration::from_millis(10), next)
        };
        assert_eq!(settled(9_000.0, 100), Duration::ZERO);
        assert_eq!(settled(50_000.0, 1), Duration::ZERO);
        assert_eq!(settled(50_000.0, 3), Duration::from_millis(5));
        assert_eq!(settled(50_000.0, 1_000), MAX_LINGER);
    }

    #[test]
    fn a_consumer_is_wasteful_when_most_of_its_bytes_are_unwanted() {
        let is_wasteful = |wanted_of_ten: usize| {
            let mut waste = UnwantedBytes::default();
            (0..100_000).for_each(|n| waste.record(10_000, n % 10 < wanted_of_ten));
            waste.take_excess() && !waste.take_excess()
        };
        assert_eq!([0, 4, 5, 10].map(is_wasteful), [true, true, false, false]);
    }

    #[test]
    fn only_publications_at_similar_positions_share() {
        let candidates = [900, 1, 5, 910, 30];
        assert_eq!(join_range(None, &candidates, 1 << 20), 1..=33);
        assert_eq!(join_range(Some(890), &candidates, 1 << 20), 858..=922);
    }
}
