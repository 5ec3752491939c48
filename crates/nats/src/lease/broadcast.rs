//! Messages about the leader lease between a node's instances, over core NATS. `replica` here means an instance.
//!
//! The lease record is normally stored in rhio's state stream, and is broadcast while that is full. Applications may
//! publish below the inbox prefix, so each message has a MAC.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use futures_util::StreamExt;
use rhio_core::id::PublicKey;
use rhio_core::lease::Record;
use serde::{Deserialize, Serialize};
use tracing::debug;

use crate::client::{Client, Subscription};

const SEND_TIMEOUT: Duration = Duration::from_millis(500);

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Notice {
    /// The stored record has changed.
    Changed,
    /// The state stream is full, and this is the record.
    Unrecorded(Record),
    /// A standby stops forwarding peers' packets from these addresses, so the leader closes those connections.
    Leaving(Vec<SocketAddr>),
}

/// The subject that all instances share.
pub struct Channel {
    client: Client,
    subject: String,
    mac_key: [u8; 32],
    received: Subscription,
}

impl Channel {
    pub fn open(client: &Client, node: PublicKey, private_key: &[u8; 32]) -> Self {
        let subject = format!("{}.rhio-lease.{node}", client.pool.servers.inbox_prefix);
        let received = Subscription(client.listener.subscribe(vec![subject.clone()], None));
        let mac_key = blake3::derive_key("rhio lease broadcast 1", private_key);
        Self { client: client.clone(), subject, mac_key, received }
    }

    /// Returns whether it was sent. An unrecorded lease counts only once the server has read it; other notices are hints.
    pub async fn send(&self, notice: &Notice) -> bool {
        let sent = async {
            let payload = encode(&self.mac_key, notice);
            if matches!(notice, Notice::Unrecorded(_)) {
                return self.client.publish_confirmed(&self.subject, None, payload).await;
            }
            self.client.publish(self.subject.clone(), payload).await?;
            self.client.flush().await
        };
        matches!(tokio::time::timeout(SEND_TIMEOUT, sent).await, Ok(Ok(())))
    }

    /// The next authentic notice, including this process's own. Cancel-safe.
    pub async fn next(&mut self) -> Notice {
        while let Some(message) = self.received.next().await {
            match decode(&self.mac_key, &message.payload) {
                Some(notice) => return notice,
                None => debug!(subject = self.subject, "ignored an unknown or unauthenticated lease broadcast"),
            }
        }
        std::future::pending().await
    }
}

/// Serialises a notice, prefixed with its MAC.
fn encode(key: &[u8; 32], notice: &Notice) -> Bytes {
    let json = serde_json::to_vec(notice).unwrap_or_default();
    [blake3::keyed_hash(key, &json).as_bytes(), &json[..]].concat().into()
}

fn decode(key: &[u8; 32], payload: &[u8]) -> Option<Notice> {
    let (mac, json) = payload.split_first_chunk::<32>()?;
    // `Hash` compares in constant time.
    (blake3::keyed_hash(key, json) == *mac).then(|| serde_json::from_slice(json).ok())?
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_broadcast_needs_the_key_and_cannot_be_altered() {
        let notice = Notice::Unrecorded(Record { term: 7, ..Record::default() });
        let encoded = encode(&[1; 32], &notice);
        assert_eq!(decode(&[1; 32], &encoded), Some(notice));
        assert_eq!(decode(&[2; 32], &encoded), None);
        for index in 0..encoded.len() {
            let mut altered = encoded.to_vec();
            altered[index] ^= 1;
            assert_eq!((decode(&[1; 32], &altered), decode(&[1; 32], &encoded[..index])), (None, None));
        }
    }
}
