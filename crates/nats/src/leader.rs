//! Gets a stream's state from its leader.
//!
//! A replica that knows no leader answers `STREAM.INFO` too, with its own state. After a partition that can be far behind, and
//! messages that seem to be missing would be written twice.

use std::time::Duration;

use async_nats::jetstream::stream::{ClusterInfo, Info, InfoWithSubjects, Stream};
use thiserror::Error;
use tokio::time::{Instant, sleep};

/// An election takes up to 9 s.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(10);
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

#[derive(Debug, Error)]
#[error("the stream has had no leader for {} s; a majority of its replicas must be running", ELECTION_TIMEOUT.as_secs())]
pub(crate) struct NoLeader;

/// The retries of one `STREAM.INFO` request. Every response whose state is used must pass [`Self::accept`].
pub(crate) struct Retries {
    deadline: Instant,
}

impl Retries {
    pub(crate) fn start() -> Self {
        Self { deadline: Instant::now() + ELECTION_TIMEOUT }
    }

    /// Whether a response is the leader's. If not, returns when the request is due again.
    pub(crate) async fn accept(&self, replicas: usize, cluster: Option<&ClusterInfo>) -> Result<bool, NoLeader> {
        if is_from_leader(replicas, cluster) {
            return Ok(true);
        }
        if Instant::now() >= self.deadline {
            return Err(NoLeader);
        }
        sleep(RETRY_INTERVAL).await;
        Ok(false)
    }
}

/// Like [`Stream::get_info`], but waits for a response from the leader.
pub(crate) async fn info(stream: &Stream) -> Result<Info, async_nats::Error> {
    let mut stream = stream.clone();
    stream.info().await?;
    confirm(&mut stream).await?;
    Ok(stream.cached_info().clone())
}

/// Requests the stream's cached info again until it is the leader's.
pub(crate) async fn confirm(stream: &mut Stream) -> Result<(), async_nats::Error> {
    let retries = Retries::start();
    while !retries.accept(stream.cached_info().config.num_replicas, stream.cached_info().cluster.as_ref()).await? {
        stream.info().await?;
    }
    Ok(())
}

/// What [`details`] adds to the state.
#[derive(Clone, Copy)]
pub(crate) enum Detail<'a> {
    /// The subjects that match this filter, with their message counts.
    Subjects(&'a str),
    /// The deleted sequences.
    Deleted,
}

/// Like [`info`], with a detail that the server sends only on request.
pub(crate) async fn details(stream: &Stream, detail: Detail<'_>) -> Result<InfoWithSubjects, async_nats::Error> {
    let retries = Retries::start();
    loop {
        let request = match detail {
            Detail::Subjects(filter) => stream.info_builder().subjects(filter),
            Detail::Deleted => stream.info_builder().with_deleted(true),
        };
        let response = request.fetch().await?;
        if retries.accept(response.info.config.num_replicas, response.info.cluster.as_ref()).await? {
            return Ok(response);
        }
    }
}

/// A server lists the other replicas, so a follower that has just learned of a leader lists it among them.
fn is_from_leader(replicas: usize, cluster: Option<&ClusterInfo>) -> bool {
    cluster.is_none_or(|cluster| match &cluster.leader {
        Some(leader) => cluster.replicas.iter().all(|replica| replica.name != *leader),
        None => replicas <= 1 && cluster.replicas.is_empty(),
    })
}

#[cfg(test)]
mod tests {
    use async_nats::jetstream::stream::PeerInfo;

    use super::*;

    fn cluster(leader: Option<&str>, others: &[&str]) -> ClusterInfo {
        let replicas = others.iter().map(|name| PeerInfo { name: (*name).to_owned(), ..PeerInfo::default() }).collect();
        ClusterInfo { leader: leader.map(str::to_owned), replicas, ..ClusterInfo::default() }
    }

    #[test]
    fn only_the_response_of_a_leader_or_of_the_only_replica_counts() {
        assert!(is_from_leader(1, None));
        assert!(is_from_leader(1, Some(&cluster(None, &[]))));
        assert!(is_from_leader(3, Some(&cluster(Some("a"), &["b", "c"]))));
        assert!(!is_from_leader(3, Some(&cluster(None, &["a", "b", "c"]))));
        assert!(!is_from_leader(3, Some(&cluster(None, &[]))));
        assert!(!is_from_leader(3, Some(&cluster(Some("b"), &["b", "c"]))));
    }
}
