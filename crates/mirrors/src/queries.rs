//! The service with which a subscriber asks what a source stream holds. Both ends share these types.

use bytes::Bytes;
use rhio_core::id::SourceSeq;
use rhio_core::log::record::Position;
use rhio_core::mirrors::StreamState;
use rhio_core::mirrors::capacity::Limits;
use rhio_core::ranges::Ranges;
use rhio_nats::mirror::contents::{Digest, Page};
use rhio_nats::mirror::stream::Config;
use rhio_net::protocol::service;
use rhio_replication::services::{Codec, Json, Service};
use serde::{Deserialize, Serialize};

use crate::wire::{Report, Signable};

pub struct Contents;

impl Service for Contents {
    const NAME: &'static str = service::MIRROR_CONTENTS;
    type Request = Request;
    /// A signed [`Answer`].
    type Response = Bytes;
    type Codec = Self;
}

impl Codec<Request> for Contents {
    fn encode(request: &Request) -> anyhow::Result<Bytes> {
        Json::encode(request)
    }

    fn decode(body: Bytes) -> anyhow::Result<Request> {
        Json::decode(body)
    }
}

impl Codec<Bytes> for Contents {
    fn encode(signed: &Bytes) -> anyhow::Result<Bytes> {
        Ok(signed.clone())
    }

    fn decode(body: Bytes) -> anyhow::Result<Bytes> {
        Ok(body)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Request {
    pub stream: String,
    pub nonce: u128,
    pub query: Query,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Query {
    /// The stream's state, and its last message up to a sequence.
    Anchor {
        up_to: u64,
    },
    Sequences {
        from: u64,
    },
    Digests {
        from: u64,
        last: u64,
        /// The [`checksum`] of the digests that the subscriber expects.
        #[serde(default)]
        expected: Option<u128>,
    },
    Standing,
    /// Like `Standing`, after the handover of a demoted stream that ends at this sequence.
    HandOver {
        last: u64,
    },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Answer {
    Anchor(Anchor),
    Sequences {
        page: Page<Ranges>,
        limits: Limits,
    },
    Digests(Page<Vec<Digest>>),
    /// The digests are the expected ones, in a stream with this state.
    Expected(StreamState),
    Standing(Box<Standing>),
    Failure(String),
}

/// What a move is decided on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Standing {
    /// Its consumers have all their counters.
    pub report: Report,
    /// For how many nanoseconds the stream has refused producers.
    pub demoted_for: u64,
}

pub fn checksum(digests: &[Digest]) -> u128 {
    let mut hasher = blake3::Hasher::new();
    for Digest { seq, time, hash: [high, low] } in digests {
        for number in [seq, time, high, low] {
            hasher.update(&number.to_be_bytes());
        }
    }
    u128::from_be_bytes(hasher.finalize().as_bytes().first_chunk().copied().unwrap_or_default())
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Anchor {
    pub state: StreamState,
    pub config: Config,
    /// The message's sequence and timestamp.
    pub message: Option<(u64, u64)>,
}

impl Anchor {
    pub fn position(&self) -> Option<Position> {
        self.message.map(|(seq, time)| Position { seq: SourceSeq(seq), time })
    }
}

impl Signable for Answer {
    const CONTEXT: &'static str = "rhio mirror answer 1";
}
