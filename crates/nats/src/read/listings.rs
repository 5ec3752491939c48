//! Decides whether `STREAM.INFO` may list a stream's holes or subjects.
//!
//! The server builds a response of any size, but closes a leaf node link that carries one above `max_payload`. That link
//! is also the applications'. So a longer list is read from the messages' headers instead.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::Serialize;

use super::range::{BinarySubjects, Range, RangeReader};
use super::single::checkout;
use super::{Content, ReadError};
use crate::client::Client;

/// The bytes that are assumed for a subject and its count.
const SUBJECT_LEN: u64 = 256;
/// An offset whose page has no subjects, but their total.
const PAST_ALL_SUBJECTS: usize = i32::MAX as usize;
const COUNT_TIMEOUT: Duration = Duration::from_secs(10);

/// Whether the holes of a stream with this configuration and last sequence fit into a response.
pub(crate) fn holes_fit(client: &Client, config: &impl Serialize, holes: u64, last: u64) -> bool {
    let config_len = serde_json::to_vec(config).map_or(u64::MAX, |json| json.len() as u64);
    holes == 0 || fits(client, holes_len(holes, last).saturating_add(config_len))
}

/// Whether the list of the subjects under a filter passes the link to the stream's domain, if there is one.
pub(crate) async fn subjects_fit(client: &Client, stream: &str, filter: &str) -> Result<bool, ReadError> {
    if !client.is_remote_domain() || !filter.contains(['*', '>']) {
        return Ok(true);
    }
    let total = Box::pin(count_subjects(client, stream, filter)).await?;
    Ok(fits(client, total.saturating_mul(SUBJECT_LEN)))
}

async fn count_subjects(client: &Client, stream: &str, filter: &str) -> Result<u64, ReadError> {
    let mut pooled = checkout(client, stream).await?;
    let mut requests = client.jetstream.over(&mut pooled, COUNT_TIMEOUT);
    Ok(requests.stream_subjects(stream, filter, PAST_ALL_SUBJECTS).await?.total as u64)
}

/// The subjects under a filter with their message counts. It ends at `limit` subjects, whose counts are then incomplete.
pub(crate) async fn scan_subjects(
    client: &Client,
    stream: &str,
    filter: &str,
    limit: usize,
) -> Result<BTreeMap<String, u64>, ReadError> {
    let range = Range::new(filter, 1..=u64::MAX, BinarySubjects::Skip).with_content(Content::HeadersOnly);
    let mut reader = RangeReader::named(client, stream, range).await?;
    let mut counts = BTreeMap::new();
    while counts.len() < limit
        && let Some(message) = reader.next().await?
    {
        *counts.entry(String::from_utf8_lossy(&message.subject).into_owned()).or_default() += 1;
    }
    Ok(counts)
}

/// A quarter is left for the rest of the response, and for what is added before the request arrives.
fn fits(client: &Client, len: u64) -> bool {
    len <= client.max_payload() as u64 / 4 * 3
}

/// Each takes its digits and a comma.
fn holes_len(holes: u64, last: u64) -> u64 {
    holes.saturating_mul(u64::from(last.checked_ilog10().unwrap_or_default()) + 2)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_of_holes_grows_with_the_digits_of_its_sequences() {
        assert_eq!([9, 10, u64::MAX].map(|last| holes_len(3, last)), [6, 9, 63]);
    }
}
