//! Tracks the KV keys and object names whose value has a timestamp in the future. No IO.
//!
//! Where several sites write a key, the value with the latest timestamp wins. A NATS server whose clock is ahead thus
//! stores a value that beats the other sites' later writes. Each of them keeps its own write, so the sites differ until
//! the first one writes the key again. The timestamps are the servers', which the skew between peers need not show.

use std::collections::BTreeMap;
use std::time::{Duration, UNIX_EPOCH};

use data_encoding::BASE64URL_NOPAD;
use parking_lot::Mutex;
use rhio_api::times::rfc3339;
use rhio_core::id::PublicKey;
use rhio_core::jetstream::last_value::ValueVersion;
use rhio_core::text::visible;
use rhio_messages_proto::verify::content::is_versioned;
use rhio_replication::runtime::clock::MAX_SKEW;
use rhio_replication::status::diagnostic::{Diagnostic, ErrorCode};

/// Keys that are tracked in one stream.
const MAX_KEYS: usize = 1024;
/// Keys that a problem names, and the bytes that it shows of each.
const MAX_NAMED: usize = 3;
const MAX_NAME_LEN: usize = 256;
/// A value that has beaten no write yet is reported while it is this far ahead.
const FAR_AHEAD: Duration = Duration::from_secs(60);

/// A message of a key, in the local stream.
#[derive(Clone, Copy, Debug)]
pub struct StoredValue {
    pub seq: u64,
    pub version: ValueVersion,
}

impl StoredValue {
    /// `now` is in Unix nanoseconds, here and below.
    fn is_ahead(self, margin: Duration, now: u64) -> bool {
        Duration::from_nanos(self.version.time.saturating_sub(now)) > margin
    }
}

#[derive(Clone, Copy, Debug)]
struct FutureValue {
    value: StoredValue,
    /// When it was found, by this node's clock.
    found_at: u64,
    /// It beats a later write. That outlasts its date.
    has_won: bool,
}

#[derive(Debug, Default)]
struct Keys {
    values: BTreeMap<Vec<u8>, FutureValue>,
    /// A value that is far ahead did not fit.
    has_overflowed: bool,
    /// The last key that [`FutureValues::next_to_check`] has returned.
    cursor: Vec<u8>,
}

impl Keys {
    fn record(&mut self, key: &[u8], value: StoredValue, now: u64) {
        if let Some(known) = self.values.get_mut(key) {
            if value.seq <= known.value.seq {
                return;
            }
            // The new value loses wherever the known one is stored.
            if value.version.author != known.value.version.author && value.version < known.value.version {
                known.has_won = true;
                return;
            }
            self.values.remove(key);
        }
        if !value.is_ahead(MAX_SKEW, now) || !is_versioned(key) {
            return;
        }
        if self.values.len() < MAX_KEYS {
            self.values.insert(key.to_vec(), FutureValue { value, found_at: now, has_won: false });
        } else {
            self.has_overflowed |= value.is_ahead(FAR_AHEAD, now);
        }
    }
}

/// The future values of the streams whose keys have several writers. It ignores other streams.
#[derive(Debug, Default)]
pub struct FutureValues(Mutex<BTreeMap<String, Keys>>);

impl FutureValues {
    pub fn set_streams(&self, names: &[&str]) {
        let mut streams = self.0.lock();
        streams.retain(|name, _| names.contains(&name.as_str()));
        for name in names {
            streams.entry((*name).to_owned()).or_default();
        }
    }

    fn with<T>(&self, stream: &str, change: impl FnOnce(&mut Keys) -> T) -> Option<T> {
        self.0.lock().get_mut(stream).map(change)
    }

    /// Records a message that was written or found.
    pub fn on_stored(&self, stream: &str, key: &[u8], value: StoredValue, now: u64) {
        self.with(stream, |keys| keys.record(key, value, now));
    }

    /// Records that a value of `author` was not written, because another writer's `kept` one has a later timestamp.
    pub fn on_skipped(&self, stream: &str, key: &[u8], author: PublicKey, kept: StoredValue, now: u64) {
        self.with(stream, |keys| {
            // The author has replaced its own future value.
            if keys.values.get(key).is_some_and(|known| known.value.version.author == author) {
                keys.values.remove(key);
            }
            keys.record(key, kept, now);
            if let Some(known) = keys.values.get_mut(key) {
                known.has_won |= known.value.seq == kept.seq && kept.is_ahead(MAX_SKEW, now);
            }
        });
    }

    /// Up to `max` keys whose last message is to be read, in rotation. Each comes with its future value's sequence.
    pub fn next_to_check(&self, stream: &str, max: usize) -> Vec<(Vec<u8>, u64)> {
        let next = |keys: &mut Keys| {
            let rest = keys.values.iter().filter(|(key, _)| **key > keys.cursor);
            let next: Vec<_> = rest.take(max).map(|(key, known)| (key.clone(), known.value.seq)).collect();
            keys.cursor = next.last().filter(|_| next.len() == max).map(|(key, _)| key.clone()).unwrap_or_default();
            next
        };
        self.with(stream, next).unwrap_or_default()
    }

    /// Records the `last` value of a key that [`Self::next_to_check`] has returned with `seq`.
    pub fn on_checked(&self, stream: &str, key: &[u8], seq: u64, last: Option<StoredValue>, now: u64) {
        self.with(stream, |keys| {
            if keys.values.get(key).is_none_or(|known| known.value.seq != seq) {
                return;
            }
            // It has expired or was deleted, or the stream is a new one.
            if last.is_none_or(|last| last.seq < seq) {
                keys.values.remove(key);
            }
            if let Some(last) = last {
                keys.record(key, last, now);
            }
            if keys.values.get(key).is_some_and(|known| !known.has_won && known.value.version.time <= now) {
                keys.values.remove(key);
            }
        });
    }

    /// Forgets the values that only seemed to be in the future, after this node's clock has stepped forward.
    pub fn on_step_forward(&self, step: Duration) {
        for keys in self.0.lock().values_mut() {
            keys.values.retain(|_, known| known.value.is_ahead(MAX_SKEW + step, known.found_at));
        }
    }

    /// Whether the stream is to be scanned again, because there is now room for values that did not fit.
    pub fn take_overflow(&self, stream: &str) -> bool {
        self.with(stream, |keys| keys.values.is_empty() && std::mem::take(&mut keys.has_overflowed)) == Some(true)
    }

    /// The problem of each stream that has one. `site` describes the node at which a value was written.
    pub fn problems(&self, now: u64, site: impl Fn(&PublicKey) -> String) -> Vec<(String, Diagnostic)> {
        let problem = |keys: &Keys| {
            let is_reported = |known: &FutureValue| known.has_won || known.value.is_ahead(FAR_AHEAD, now);
            let mut reported: Vec<_> = keys.values.iter().filter(|(_, known)| is_reported(known)).collect();
            reported.sort_by_key(|(_, known)| !known.has_won);
            let named = reported.iter().take(MAX_NAMED).map(|(key, known)| {
                let ValueVersion { time, author } = known.value.version;
                let date = rfc3339(UNIX_EPOCH + Duration::from_nanos(time));
                let effect = if known.has_won { "has beaten a write" } else { "will beat writes" };
                format!(
                    "{} was written at {} with the date {date}, and {effect} of another site",
                    name(key),
                    site(&author)
                )
            });
            let mut parts: Vec<_> = named.collect();
            let more = reported.len() - parts.len();
            if more > 0 {
                parts.push(format!("and {}{more} more", if keys.has_overflowed { "over " } else { "" }));
            }
            (!parts.is_empty()).then(|| Diagnostic::new(ErrorCode::FutureValue, parts.join("; ")))
        };
        self.0.lock().iter().filter_map(|(stream, keys)| Some((stream.clone(), problem(keys)?))).collect()
    }
}

/// What applications call `$KV.<bucket>.<key>` or `$O.<bucket>.M.<name in base64>`.
fn name(subject: &[u8]) -> String {
    let show = |bytes: &[u8]| visible(bytes.get(..MAX_NAME_LEN).unwrap_or(bytes));
    let mut tokens = subject.splitn(3, |byte| *byte == b'.');
    let is_object = tokens.next() == Some(b"$O".as_slice());
    let bucket = show(tokens.next().unwrap_or_default());
    let key = tokens.next().unwrap_or_default();
    match key.strip_prefix(b"M.").filter(|_| is_object) {
        Some(encoded) => {
            let unpadded = encoded.split(|byte| *byte == b'=').next().unwrap_or_default();
            let decoded = BASE64URL_NOPAD.decode(unpadded).unwrap_or_else(|_| encoded.to_vec());
            format!("object '{}' of object store '{bucket}'", show(&decoded))
        }
        None => format!("key '{}' of KV bucket '{bucket}'", show(key)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const KEY: &[u8] = b"$KV.K.a.b";
    const SECOND: u64 = 1_000_000_000;

    fn node(number: u8) -> PublicKey {
        p2panda_core::SigningKey::from_bytes(&[number; 32]).verifying_key().into()
    }

    fn value(seq: u64, author: u8, second: u64) -> StoredValue {
        StoredValue { seq, version: ValueVersion { time: second * SECOND, author: node(author) } }
    }

    /// A stream with a value of node 1 that is dated `second`, at second 0.
    fn with_value(second: u64) -> FutureValues {
        let values = FutureValues::default();
        values.set_streams(&["S"]);
        values.on_stored("S", KEY, value(1, 1, second), 0);
        values
    }

    fn is_reported(values: &FutureValues, second: u64) -> bool {
        !values.problems(second * SECOND, |_| String::new()).is_empty()
    }

    #[test]
    fn a_value_that_beats_nothing_is_reported_only_while_it_is_far_ahead() {
        let values = with_value(600);
        assert!(is_reported(&values, 0) && !is_reported(&values, 590));
        values.on_checked("S", KEY, 1, Some(value(1, 1, 600)), 600 * SECOND);
        assert!(values.next_to_check("S", 9).is_empty());
    }

    #[test]
    fn a_lost_write_is_reported_after_the_date_until_the_key_is_written_again() {
        let kept = with_value(10);
        kept.on_skipped("S", KEY, node(2), value(1, 1, 10), SECOND);
        let replaced = with_value(10);
        replaced.on_checked("S", KEY, 1, Some(value(2, 2, 1)), 99 * SECOND);
        for values in [kept, replaced] {
            assert!(is_reported(&values, 99));
            values.on_checked("S", KEY, 1, Some(value(3, 2, 99)), 99 * SECOND);
            assert!(!is_reported(&values, 99));
        }
    }

    #[test]
    fn the_authors_next_write_resolves_it_even_if_that_loses() {
        let values = with_value(600);
        values.on_checked("S", KEY, 1, Some(value(2, 2, 5)), 5 * SECOND);
        values.on_skipped("S", KEY, node(1), value(2, 2, 5), 5 * SECOND);
        assert!(!is_reported(&values, 5));
    }

    #[test]
    fn a_step_forward_clears_only_what_it_explains() {
        let values = with_value(600);
        values.on_skipped("S", KEY, node(2), value(1, 1, 600), 0);
        values.on_step_forward(Duration::from_secs(5));
        assert!(is_reported(&values, 900));
        values.on_step_forward(Duration::from_secs(600));
        assert!(!is_reported(&values, 900));
    }

    #[test]
    fn an_ordinary_conflict_is_not_reported() {
        let values = with_value(1);
        values.on_skipped("S", KEY, node(2), value(1, 1, 1), 0);
        assert!(!is_reported(&values, 0));
    }

    #[test]
    fn a_full_table_asks_for_a_scan_once_it_is_empty() {
        let values = with_value(600);
        (0..MAX_KEYS).for_each(|key| values.on_stored("S", format!("$KV.K.{key}").as_bytes(), value(2, 1, 600), 0));
        assert!(!values.take_overflow("S"));
        for _ in 0..MAX_KEYS / 16 {
            values.next_to_check("S", 16).iter().for_each(|(key, seq)| values.on_checked("S", key, *seq, None, 0));
        }
        assert!(values.take_overflow("S") && !values.take_overflow("S"));
    }

    #[test]
    fn keys_and_objects_have_their_applications_names() {
        assert_eq!(name(KEY), "key 'a.b' of KV bucket 'K'");
        assert_eq!(name(b"$O.files.M.YS50eHQ="), "object 'a.txt' of object store 'files'");
    }
}
