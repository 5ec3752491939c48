//! Five minutes of samples of every publication and subscription, for the dashboard's plots and for estimates of the
//! time remaining.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use rhio_api::model::{History, Series};
use rhio_api::times::epoch_seconds;

pub const INTERVAL: Duration = Duration::from_secs(2);
/// Samples that are kept: five minutes.
const LENGTH: usize = 150;
/// Samples over which the time remaining is estimated: 30 seconds.
const RATE_WINDOW: usize = 15;

/// An entry at one moment.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Sample {
    /// Messages or objects done since the process started.
    pub messages: u64,
    /// Their bytes.
    pub bytes: u64,
    /// The lag in messages or objects.
    pub lag: Option<u64>,
    /// An upper bound on the lag in seconds.
    pub lag_seconds: Option<f64>,
    /// A subscription's [backlog](super::progress::Progress) while it is active.
    pub backlog: Option<u64>,
}

#[derive(Debug, Default)]
pub struct Recorder {
    inner: Mutex<Inner>,
}

#[derive(Debug, Default)]
struct Inner {
    newest: Option<SystemTime>,
    series: BTreeMap<String, Samples>,
}

/// An entry's samples, oldest first. They are run-length encoded, so an idle entry stores one.
#[derive(Debug, Default)]
struct Samples {
    runs: VecDeque<(Sample, usize)>,
    len: usize,
}

impl Samples {
    fn push(&mut self, sample: Sample) {
        match self.runs.back_mut() {
            Some((last, count)) if *last == sample => *count += 1,
            _ => self.runs.push_back((sample, 1)),
        }
        match self.runs.front_mut() {
            _ if self.len < LENGTH => self.len += 1,
            Some((_, count)) if *count > 1 => *count -= 1,
            _ => {
                self.runs.pop_front();
                self.runs.shrink_to(self.runs.len() + 1);
            }
        }
    }

    fn iter(&self) -> impl DoubleEndedIterator<Item = &Sample> {
        self.runs.iter().flat_map(|(sample, count)| std::iter::repeat_n(sample, *count))
    }
}

impl Recorder {
    /// Adds one sample for each entry, and drops the series of entries that have none.
    pub fn record(&self, now: SystemTime, samples: impl IntoIterator<Item = (String, Sample)>) {
        let mut inner = self.inner.lock();
        let mut before = std::mem::take(&mut inner.series);
        for (id, sample) in samples {
            let mut series = before.remove(&id).unwrap_or_default();
            series.push(sample);
            inner.series.insert(id, series);
        }
        inner.newest = Some(now);
    }

    /// An entry's recent backlog and its age in seconds: the oldest since the entry was last idle, paused or blocked.
    pub fn earlier_backlog(&self, id: &str, now: SystemTime) -> Option<(u64, f64)> {
        let inner = self.inner.lock();
        let recent = inner.series.get(id)?.iter().rev().take(RATE_WINDOW);
        let (age, backlog) = recent.map_while(|sample| sample.backlog.filter(|left| *left > 0)).enumerate().last()?;
        let since_newest = now.duration_since(inner.newest?).unwrap_or_default();
        Some((backlog, since_newest.as_secs_f64() + age as f64 * INTERVAL.as_secs_f64()))
    }

    /// The response of `/api/v1/history`.
    pub fn history(&self) -> History {
        let inner = self.inner.lock();
        let series = inner.series.iter().map(|(id, samples)| Series {
            id: id.clone(),
            messages: samples.iter().map(|sample| sample.messages).collect(),
            bytes: samples.iter().map(|sample| sample.bytes).collect(),
            lag: samples.iter().map(|sample| sample.lag).collect(),
            lag_seconds: samples.iter().map(|sample| sample.lag_seconds).collect(),
        });
        History {
            interval_seconds: INTERVAL.as_secs_f64(),
            newest: inner.newest.map(epoch_seconds).unwrap_or_default(),
            series: series.collect(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_is_not_taken_across_a_pause() {
        let (recorder, now) = (Recorder::default(), SystemTime::now());
        for backlog in [Some(900), None, Some(500), Some(400), Some(300)] {
            recorder.record(now, [("a".to_owned(), Sample { backlog, ..Sample::default() })]);
        }
        assert_eq!(recorder.earlier_backlog("a", now + Duration::from_secs(1)), Some((500, 5.0)));
        assert_eq!(recorder.earlier_backlog("b", now), None);
    }

    #[test]
    fn an_idle_entry_stores_one_sample() {
        let mut samples = Samples::default();
        let values: Vec<u64> = (0..500).map(|step| (step / 3).min(80)).collect();
        for (index, &messages) in values.iter().enumerate() {
            samples.push(Sample { messages, ..Sample::default() });
            let expected = &values[(index + 1).saturating_sub(LENGTH)..=index];
            assert!(samples.iter().map(|sample| &sample.messages).eq(expected), "{index}");
        }
        assert_eq!(samples.runs.len(), 1);
    }

    #[test]
    fn history_is_bounded_and_drops_removed_entries() {
        let recorder = Recorder::default();
        for messages in 0..200 {
            let both = [("a", messages), ("b", messages)]
                .map(|(id, messages)| (id.to_owned(), Sample { messages, ..Sample::default() }));
            recorder.record(SystemTime::now(), both);
        }
        let history = recorder.history();
        assert_eq!((history.series.len(), history.series[0].messages.len()), (2, 150));
        assert_eq!((history.series[0].messages[0], history.series[0].messages[149]), (50, 199));
        recorder.record(SystemTime::now(), [("b".to_owned(), Sample::default())]);
        assert_eq!(recorder.history().series.len(), 1);
    }
}
