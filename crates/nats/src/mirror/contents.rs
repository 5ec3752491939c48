//! Lists what a stream holds, in pages of bounded size and duration. Both sites list with these functions.

use std::time::Duration;

use rhio_core::log::record::Position;
use rhio_core::mirrors::{StreamState, content};
use rhio_core::ranges::Ranges;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

use super::stream::{self, Description};
use crate::client::Client;
use crate::jetstream::wire::GetRequest;
use crate::read::listings::holes_fit;
use crate::read::range::{BinarySubjects, Range, RangeReader};
use crate::read::single::get_lossy;
use crate::read::{Content, ReadError, ScannedMessage};

/// A page ends after this time, which is well within the timeout of a peer's request.
const PAGE_DURATION: Duration = Duration::from_secs(4);
const MAX_RANGES: usize = 30_000;
const MAX_DIGESTS: usize = 16_384;
/// The server is asked for its list of holes if it has at most this many, or a few for each message.
const FEW_HOLES: u64 = 50_000;
const HOLES_PER_MESSAGE: u64 = 8;
/// The most holes in that list, however large `max_payload` is.
const MAX_HOLES: u64 = 500_000;

/// The messages from the requested sequence up to `through`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Page<T> {
    /// The stream's state before the first message was listed.
    pub state: StreamState,
    pub through: u64,
    pub items: T,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Digest {
    pub seq: u64,
    pub time: u64,
    /// The halves of [`content::digest`].
    pub hash: [u64; 2],
}

/// The sequences of the stream's messages.
pub async fn sequences(client: &Client, stream: &str, from: u64) -> Result<Page<Ranges>, ReadError> {
    let described = stream::describe(client, stream).await?;
    let state = described.state;
    let are_few = state.holes() <= state.messages.saturating_mul(HOLES_PER_MESSAGE).clamp(FEW_HOLES, MAX_HOLES);
    if are_few && holes_fit(client, &described.config, state.holes(), state.last) {
        let (described, all) = stream::describe_sequences(client, stream).await?;
        let mut items = all.within(from..u64::MAX);
        let first_left_out = items.iter().nth(MAX_RANGES).map(|range| range.start);
        items.keep_lowest(MAX_RANGES);
        let through = first_left_out.map_or(described.state.last, |seq| seq - 1);
        return Ok(Page { state: described.state, through, items });
    }
    let mut items = Ranges::default();
    let range = Range::new(">", from..=state.last, BinarySubjects::Empty).with_content(Content::HeadersOnly);
    let through = scan(client, stream, &described, range, |message| {
        items.insert_one(message.seq);
        items.iter().len() < MAX_RANGES
    });
    let through = through.await?.unwrap_or(state.last);
    Ok(Page { state, through, items })
}

/// The timestamps and digests of the stream's messages, up to sequence `last`.
pub async fn digests(client: &Client, stream: &str, from: u64, last: u64) -> Result<Page<Vec<Digest>>, ReadError> {
    let described = stream::describe(client, stream).await?;
    let mut items = Vec::new();
    let through = scan(client, stream, &described, Range::new(">", from..=last, BinarySubjects::Fail), |message| {
        let hash = content::digest(&message.subject, &message.headers, &message.payload);
        items.push(Digest { seq: message.seq, time: message.time, hash: [(hash >> 64) as u64, hash as u64] });
        items.len() < MAX_DIGESTS
    });
    let through = through.await?.unwrap_or(last);
    Ok(Page { state: described.state, through, items })
}

/// Whether one of these sequences has a message on this subject filter. Also `true` if that takes too long to tell.
pub async fn may_have_subject(client: &Client, stream: &str, filter: &str, seqs: &Ranges) -> Result<bool, ReadError> {
    let Some((first, last)) = seqs.bounds() else { return Ok(false) };
    let described = stream::describe(client, stream).await?;
    let range = Range::new(filter, first..=last, BinarySubjects::Empty).with_content(Content::HeadersOnly);
    Ok(scan(client, stream, &described, range, |message| !seqs.contains(message.seq)).await?.is_some())
}

/// The sequence of the first message from `from` on whose header block is wanted.
pub async fn find_by_headers(
    client: &Client,
    stream: &str,
    from: u64,
    is_wanted: impl Fn(&[u8]) -> bool,
) -> Result<Option<u64>, ReadError> {
    let described = stream::describe(client, stream).await?;
    let mut found = None;
    let mut next = Some(from);
    while let Some(from) = next.filter(|from| found.is_none() && *from <= described.state.last) {
        let range = Range::new(">", from..=described.state.last, BinarySubjects::Empty);
        let through = scan(client, stream, &described, range.with_content(Content::HeadersOnly), |message| {
            found = is_wanted(&message.headers).then_some(message.seq);
            found.is_none()
        });
        next = through.await?.map(|seq| seq + 1);
    }
    Ok(found)
}

/// Passes messages to `take` while that wants more. Returns the last one's sequence, unless the range has ended.
async fn scan(
    client: &Client,
    stream: &str,
    described: &Description,
    range: Range,
    mut take: impl FnMut(&ScannedMessage) -> bool,
) -> Result<Option<u64>, ReadError> {
    let deadline = Instant::now() + PAGE_DURATION;
    let mut reader = if described.allows_consumer() {
        RangeReader::named(client, stream, range).await?
    } else {
        RangeReader::singly(client, stream, range)
    };
    while let Some(message) = reader.next().await? {
        if !take(&message) || Instant::now() >= deadline {
            return Ok(Some(message.seq));
        }
    }
    Ok(None)
}

/// The position of the last message at or before a sequence. NATS searches only forwards, so this bisects.
pub async fn last_up_to(client: &Client, stream: &str, seq: u64) -> Result<Option<Position>, ReadError> {
    let mut found = None;
    let mut candidates = 1..seq.saturating_add(1);
    // It usually is that sequence itself.
    let mut probe = seq;
    while !candidates.is_empty() {
        let next = get_lossy(client, stream, GetRequest { seq: probe, filter: Some(">") }).await?;
        match next.filter(|message| message.seq < candidates.end) {
            Some(message) => {
                candidates.start = message.seq + 1;
                found = Some(ScannedMessage::from(message).position());
            }
            None => candidates.end = probe,
        }
        probe = candidates.start.midpoint(candidates.end);
    }
    Ok(found)
}
