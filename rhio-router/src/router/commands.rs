//! Operators' commands.

use std::fmt;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use rhio_core::id::PublicKey;
use rhio_net::settings::NodeEndpoint;

use super::layers::Layers;
use super::subscription_commands;
use crate::objects::import::file::{self, FileImport};
use crate::objects::subscription::BucketSubscription;
use crate::settings::Settings;
use crate::status::command_error::CommandError;

/// What an operator or an application can ask of a running node.
///
/// Neither this nor [`Reply`] is `Debug`, because both can hold a token.
#[non_exhaustive]
pub enum Command {
    /// Stores a file in a published bucket. The reply is its hash.
    Import(FileImport),
    /// Pauses the subscriptions with this name, id, or destination stream or bucket.
    Pause(String),
    /// Resumes them.
    Resume(String),
    /// Re-fetches what their destination lacks.
    Resync(String),
    /// Applies the deletes that are held for this local bucket.
    ConfirmDeletes(String),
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
        /// The token.
        token: String,
        /// The local name of the inviter.
        name: String,
    },
    /// Removes the joined peer with this name or public key, and revokes an open invite with this name.
    RemovePeer(String),
}

/// The result of a [`Command`].
pub enum Reply {
    /// One or more lines for the requester.
    Text(String),
    /// An open invite.
    Invite {
        /// One shell-safe word. It is a secret until it is used or expires.
        token: String,
        /// When it expires.
        expires: SystemTime,
    },
    /// The peer that this node has joined.
    Peer {
        /// Its local name.
        name: String,
        /// Its public key.
        public_key: PublicKey,
    },
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Invite { token: text, .. } => f.write_str(text),
            Self::Peer { name, public_key } => write!(f, "joined peer '{name}' ({public_key})"),
        }
    }
}

pub async fn run(layers: &Layers, settings: &Settings, command: Command) -> Result<Reply, CommandError> {
    let text = match command {
        Command::Import(request) => {
            Ok(file::import(&layers.objects, &settings.import, request).await?.hash.to_string())
        }
        Command::Pause(name) => subscription_commands::pause(layers, &name).await,
        Command::Resume(name) => subscription_commands::resume(layers, &name).await,
        Command::Resync(name) => subscription_commands::resync(layers, &name).await,
        Command::ConfirmDeletes(bucket) => confirm_deletes(&*find(layers, &bucket)?),
        Command::Invite { .. } | Command::Join { .. } | Command::RemovePeer(_) => {
            Err(CommandError::new(501, "not implemented"))
        }
    };
    text.map(Reply::Text)
}

fn find(layers: &Layers, bucket: &str) -> Result<Arc<BucketSubscription>, CommandError> {
    let found = layers.objects.registry.subscriptions().into_iter().find(|found| found.bucket.name() == bucket);
    let reason = || format!("no subscription writes to bucket '{bucket}'; give the name of a local destination bucket");
    found.ok_or_else(|| CommandError::new(404, reason()))
}

fn confirm_deletes(subscription: &BucketSubscription) -> Result<String, CommandError> {
    let bucket = subscription.bucket.name();
    if !subscription.holds_deletes() {
        return Err(CommandError::new(409, format!("no deletes are held for bucket '{bucket}'")));
    }
    subscription.confirmed.notify_one();
    Ok(format!("applying the held deletes to bucket '{bucket}'"))
}
