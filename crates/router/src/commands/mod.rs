//! The commands that operators can send to a running node, and their dispatch under a common timeout.

use std::io;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use rhio_api::CommandError;
use rhio_core::id::PublicKey;
use rhio_core::settings::net::NodeEndpoint;
use rhio_objects_ops::import::file::{self, FileImport};
use rhio_objects_ops::import::put::{self, PutRequest, Stored};

use super::Router;
use super::reply::Reply;

mod deletes;
pub mod jobs;
mod pins;
mod replies;
mod resync;
mod selection;
mod subscriptions;

use jobs::{JobKind, runner};

/// Callers wait 20 s for a reply.
const TIMEOUT: Duration = Duration::from_secs(19);

/// A command of an operator or an application.
///
/// Neither this nor [`Reply`] is `Debug`, because both can hold a token.
#[non_exhaustive]
pub enum Command {
    /// Stores a file in a published bucket. The reply is its hash.
    Import(FileImport),
    /// Pauses the subscriptions with this name, id, pattern, or destination stream or bucket.
    Pause(String),
    /// Resumes them.
    Resume(String),
    /// Re-fetches what their destination lacks.
    Resync(String),
    /// Starts a job, or joins an identical one that is running. A job runs in the background. It verifies or prunes a
    /// destination, or it resumes (promotes) or pauses (demotes) the standby copies of the source's consumers.
    StartJob {
        /// The subscriptions, as for `Pause`. To promote or demote, `*` means all with the `consumers` setting.
        name: String,
        kind: JobKind,
        /// How long to wait for its end.
        wait: Duration,
    },
    PollJob {
        id: String,
        /// How long to wait for its end.
        wait: Duration,
    },
    /// Applies the mass delete that waits for confirmation in this local bucket, `bucket/prefix`, or entry name or id.
    ConfirmDeletes(String),
    /// Replicates `NODE/BUCKET/PREFIX` of a subscription that otherwise fetches objects only when they are read.
    Pin(String),
    /// Removes such a pin. It deletes no object.
    Unpin(String),
    /// Creates a single-use token with which another node joins this one.
    Invite {
        /// The local name of the node that will join.
        name: String,
        /// How long the token is valid. Default 15 minutes.
        ttl: Option<Duration>,
        /// Where that node reaches this one. Default: `network.addresses`, else this host's addresses.
        endpoints: Vec<NodeEndpoint>,
    },
    /// Redeems another node's token.
    Join {
        token: String,
        /// The local name of the inviter.
        name: String,
    },
    /// Lists what the peer with this name or public key publishes to this node.
    ShowPeer(String),
    /// Removes the joined peer with this name or public key, or else revokes the open invite with this name.
    RemovePeer(String),
    /// After a key change, copies the peers that joined by invite under this node's previous public key.
    InheritPeers(PublicKey),
}

impl Router {
    /// Streams content into a published bucket, and returns once the object is in the catalog.
    pub async fn put(
        &self,
        request: PutRequest,
        body: BoxStream<'static, io::Result<Bytes>>,
    ) -> Result<Stored, CommandError> {
        put::put(&self.contexts.objects, &self.settings.import, request, body).await
    }

    /// Runs an operator's command, and returns the reply: within 20 s, except for an import.
    pub async fn command(&self, command: Command) -> Result<Reply, CommandError> {
        let Self { contexts, settings, membership, jobs, .. } = self;
        match command {
            // No timeout: the duration depends on the file's size.
            Command::Import(request) => {
                Ok(Reply::Text(file::import(&contexts.objects, &settings.import, request).await?.hash.to_string()))
            }
            Command::Pause(name) => with_timeout(subscriptions::pause(self, &name)).await.map(Reply::Text),
            Command::Resume(name) => with_timeout(subscriptions::resume(self, &name)).await.map(Reply::Text),
            Command::Resync(name) => with_timeout(resync::run(self, &name)).await.map(Reply::Text),
            Command::StartJob { name, kind, wait } => {
                Box::pin(runner::start(self, &name, kind, wait)).await.map(|job| Reply::Job(Box::new(job)))
            }
            Command::PollJob { id, wait } => jobs.poll(&id, wait).await.map(|job| Reply::Job(Box::new(job))),
            Command::ConfirmDeletes(name) => deletes::confirm(contexts, &name).map(Reply::Text),
            Command::Pin(path) => with_timeout(pins::pin(self, &path)).await.map(Reply::Text),
            Command::Unpin(path) => with_timeout(pins::unpin(self, &path)).await.map(Reply::Text),
            Command::Invite { name, ttl, endpoints } => with_timeout(membership.invite(&name, ttl, endpoints)).await,
            Command::Join { token, name } => with_timeout(membership.join(&token, &name)).await,
            Command::ShowPeer(node) => with_timeout(self.peer_publications(&node)).await.map(Reply::Published),
            Command::RemovePeer(target) => with_timeout(membership.remove(&target)).await,
            Command::InheritPeers(previous) => with_timeout(membership.inherit(previous)).await,
        }
    }
}

async fn with_timeout<T>(command: impl Future<Output = Result<T, CommandError>>) -> Result<T, CommandError> {
    let timed_out =
        |_| Err(CommandError::unavailable("the command timed out and may have taken effect; it is safe to repeat"));
    tokio::time::timeout(TIMEOUT, command).await.unwrap_or_else(timed_out)
}
