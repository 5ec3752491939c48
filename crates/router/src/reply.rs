//! What a successful command returns, and its form as text.

use std::fmt;
use std::time::SystemTime;

use rhio_api::model::{Job, PeerPublications};
use rhio_core::id::PublicKey;

pub enum Reply {
    /// One or more lines for the requester.
    Text(String),
    /// A job, which may still be running.
    Job(Box<Job>),
    Published(PeerPublications),
    /// An open invite.
    Invite {
        /// One shell-safe word. It is a secret until it is used or expires.
        token: String,
        expires: SystemTime,
    },
    /// The peer that this node has joined.
    Peer {
        /// Its local name.
        name: String,
        public_key: PublicKey,
    },
}

impl fmt::Display for Reply {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(text) | Self::Invite { token: text, .. } => f.write_str(text),
            Self::Published(published) => f.write_str(&published.text()),
            Self::Job(job) => f.write_str(&job.message),
            Self::Peer { name, public_key } => write!(f, "joined peer '{name}' ({public_key})"),
        }
    }
}
