//! State for stream identity: the checkpoints of a destination stream.

use futures_util::{StreamExt, TryStreamExt};
use rhio_core::codec::Decoder;
use rhio_core::id::PublicKey;
use rhio_core::log::descriptor::LogDescriptor;

use super::subject::{StatePattern, StateSubject};
use super::{LogSubject, StateError, StateStore, Stored};

/// Subjects that one query returns at most.
const MAX_SUBJECTS: usize = 1024;

/// The last commit of a log into a destination stream.
#[derive(Clone, Debug)]
pub struct Checkpoint {
    /// Whether it is stored under this node's current key.
    pub is_own: bool,
    /// The log's author.
    pub author: PublicKey,
    /// The log; `None` if its descriptor is missing or in another format.
    pub descriptor: Option<LogDescriptor>,
    /// The commit.
    pub stored: Stored,
}

impl StateStore {
    /// This node's subjects that match a pattern.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn subjects(&self, pattern: &StatePattern) -> Result<Vec<StateSubject>, StateError> {
        Ok(self.matching(pattern.of(self.node)).await?.into_iter().map(|(_, subject)| subject).collect())
    }

    /// The ids under which a destination stream has been written, each with a subscription's id. Includes those under other
    /// node keys, so that a node finds its checkpoints after a key rotation.
    ///
    /// # Errors
    /// When NATS does not reply.
    pub async fn destinations(&self, stream: &str) -> Result<Vec<(u64, String)>, StateError> {
        let subjects = self.of_all_nodes(&StatePattern::Destinations(stream.to_owned())).await?;
        let id = |(_, subject)| match subject {
            StateSubject::Filter { created, subscription, .. } => Some((created, subscription)),
            _ => None,
        };
        Ok(subjects.into_iter().filter_map(id).collect())
    }

    /// The checkpoints under a subscription's id: of every author and log, and under every node key.
    ///
    /// # Errors
    /// When NATS does not reply, or a commit is damaged.
    pub async fn checkpoints(&self, subscription: &str) -> Result<Vec<Checkpoint>, StateError> {
        let mut checkpoints = Vec::new();
        for (node, subject) in self.of_all_nodes(&StatePattern::Checkpoints(subscription.to_owned())).await? {
            let StateSubject::Operations { author, log, .. } = subject else { continue };
            let stored = match self.last(&LogSubject(subject.of(node))).await {
                Ok(Some(stored)) => stored,
                Ok(None) | Err(StateError::Format { .. }) => continue,
                Err(error) => return Err(error),
            };
            let described = self.last_message(&StateSubject::Descriptor { author, log }.of(node)).await?;
            let descriptor = described.and_then(|(_, payload)| LogDescriptor::read(&mut Decoder::new(payload)).ok());
            checkpoints.push(Checkpoint { is_own: node == self.node, author, descriptor, stored });
        }
        Ok(checkpoints)
    }

    async fn of_all_nodes(&self, pattern: &StatePattern) -> Result<Vec<(PublicKey, StateSubject)>, StateError> {
        self.matching(pattern.of("*")).await
    }

    pub(super) async fn matching(&self, filter: String) -> Result<Vec<(PublicKey, StateSubject)>, StateError> {
        let subjects = self.subject_counts(&filter).await?;
        let subjects: Vec<_> = subjects.take(MAX_SUBJECTS).try_collect().await.map_err(|error| self.failed(error))?;
        let parse = |(subject, _): (String, usize)| {
            let node = subject.split('.').nth(1)?.parse().ok()?;
            Some((node, StateSubject::parse(node, &subject)?))
        };
        Ok(subjects.into_iter().filter_map(parse).collect())
    }
}
