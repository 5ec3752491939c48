//! Keeps stale responses from undoing acknowledged writes.
//!
//! A replica that knows no leader responds to `STREAM.INFO` with its own state, and a deposed leader responds to every
//! request. Both can be far behind, and messages that seem to be missing would be written twice. A leader's *lease* is
//! the time in which no successor can be elected. There are three safeguards:
//!
//! - Stream and consumer info counts only from a leader within its lease: see [`quorum`].
//! - Other reads, and writes, wait at the [`gate`] until there is a sole leader.
//! - A stream counts as truncated only once a majority has confirmed it: see [`confirmed_last`].

use std::time::Duration;

use tokio::time::{Instant, sleep};

use crate::fault::NoLeader;
use crate::jetstream::types::{ClusterInfo, StreamInfo};
use crate::jetstream::{Detail, Error, Stream, StreamDetails};

pub(crate) mod gate;
pub(crate) mod quorum;

use gate::ELECTION_TIMEOUT;
use quorum::Leadership;

const RETRY_INTERVAL: Duration = Duration::from_millis(100);

/// The retries of one `STREAM.INFO` request. Every response whose state is used must pass [`Self::accept`].
pub(crate) struct Retries {
    start: Instant,
    /// When the current request was sent, at the earliest.
    sent: Instant,
    needs_quorum: bool,
}

impl Retries {
    pub(crate) fn start() -> Self {
        let start = Instant::now();
        Self { start, sent: start, needs_quorum: false }
    }

    /// Accepts only a leader to which a majority has responded since this call. On an idle stream that takes a heartbeat.
    pub(crate) fn until_quorum() -> Self {
        Self { needs_quorum: true, ..Self::start() }
    }

    /// Whether a response is from a leader that cannot have been replaced yet. If not, sleeps until the retry is due.
    pub(crate) async fn accept(&mut self, replicas: usize, cluster: Option<&ClusterInfo>) -> Result<bool, NoLeader> {
        let leader = Leadership::of(replicas, cluster).filter(|leader| leader.lease().is_some());
        // `silence` is the time since a majority responded to the leader. Within this bound, that was after `start`.
        if leader.is_some_and(|leader| !self.needs_quorum || leader.silence <= self.sent - self.start) {
            return Ok(true);
        }
        if self.start.elapsed() >= ELECTION_TIMEOUT {
            return Err(NoLeader);
        }
        sleep(RETRY_INTERVAL).await;
        self.sent = Instant::now();
        Ok(false)
    }
}

/// Like [`Stream::get_info`], but waits for a response from the leader.
pub(crate) async fn info(stream: &Stream) -> Result<StreamInfo, Error> {
    let mut stream = stream.clone();
    stream.refresh().await?;
    confirm(&mut stream).await?;
    Ok(stream.cached_info().clone())
}

/// Requests the stream's cached info again until it is the leader's.
pub(crate) async fn confirm(stream: &mut Stream) -> Result<(), Error> {
    refresh_until_accepted(stream, Retries::start()).await
}

/// The stream's last sequence, from a leader to which a majority has responded since this call. Unlike a lease, that
/// assumes nothing about election timeouts.
pub(crate) async fn confirmed_last(stream: &Stream) -> Result<u64, Error> {
    Ok(confirmed_info(stream).await?.state.last_sequence)
}

/// The info that [`confirmed_last`] reads.
pub(crate) async fn confirmed_info(stream: &Stream) -> Result<StreamInfo, Error> {
    let retries = Retries::until_quorum();
    let mut stream = stream.clone();
    stream.refresh().await?;
    refresh_until_accepted(&mut stream, retries).await?;
    Ok(stream.cached_info().clone())
}

/// Like [`Stream::details`], but waits for a response from the leader.
pub(crate) async fn details(stream: &Stream, detail: Detail<'_>) -> Result<StreamDetails, Error> {
    let mut retries = Retries::start();
    loop {
        let details = stream.details(detail).await?;
        if accept(&mut retries, stream, &details.info).await? {
            return Ok(details);
        }
    }
}

async fn refresh_until_accepted(stream: &mut Stream, mut retries: Retries) -> Result<(), Error> {
    while !accept(&mut retries, stream, stream.cached_info()).await? {
        stream.refresh().await?;
    }
    Ok(())
}

async fn accept(retries: &mut Retries, stream: &Stream, info: &StreamInfo) -> Result<bool, Error> {
    let accepted = retries.accept(info.config.num_replicas, info.cluster.as_ref()).await;
    accepted.map_err(|error| stream.jetstream.explain(error))
}

/// Whether a stream is in a cluster, where it can gain replicas at any time.
pub(crate) fn is_clustered(info: &StreamInfo) -> bool {
    info.cluster.as_ref().is_some_and(|cluster| cluster.name.is_some())
}
