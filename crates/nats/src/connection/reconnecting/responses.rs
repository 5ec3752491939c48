//! Routes the messages of the reconnecting connection's inbox to the callers that wait for them, by reply id. No IO.

use std::collections::HashMap;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;
use tokio::sync::mpsc;

use crate::connection::protocol::parse::Message;
use crate::connection::protocol::reply::parse_reply_id;

/// The responses that wait for one caller before further ones are dropped. Any client may publish to an inbox.
const MAX_WAITING: usize = 64;

#[derive(Debug, Default)]
pub(super) struct ResponseRoutes {
    last_reply_id: AtomicU64,
    senders: Mutex<HashMap<u64, mpsc::Sender<Message>>>,
}

impl ResponseRoutes {
    /// Collects the responses to a new reply id.
    pub fn register(&self) -> Responses<'_> {
        let reply_id = self.last_reply_id.fetch_add(1, Ordering::Relaxed) + 1;
        let (sender, receiver) = mpsc::channel(MAX_WAITING);
        self.senders.lock().insert(reply_id, sender);
        Responses { reply_id, receiver, routes: self }
    }

    pub fn is_awaited(&self, reply_id: u64) -> bool {
        self.senders.lock().contains_key(&reply_id)
    }

    /// Drops a message that nobody waits for.
    pub fn deliver(&self, message: Message) {
        let Some(reply_id) = parse_reply_id(message.subject()) else { return };
        if let Some(sender) = self.senders.lock().get(&reply_id) {
            let _ = sender.try_send(message);
        }
    }
}

/// The responses to one reply id, until it is dropped.
pub(super) struct Responses<'a> {
    pub reply_id: u64,
    receiver: mpsc::Receiver<Message>,
    routes: &'a ResponseRoutes,
}

impl Responses<'_> {
    pub async fn next(&mut self) -> Option<Message> {
        self.receiver.recv().await
    }
}

impl Drop for Responses<'_> {
    fn drop(&mut self) {
        self.routes.senders.lock().remove(&self.reply_id);
    }
}
