//! Keeps core NATS subscriptions on a raw connection (rhio's own NATS client), and restores them after a reconnect.
//!
//! A [`Listener`] is driven by its one reader. `shared` drives one in a task, for all subscriptions of a client.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use rhio_core::backoff::Backoff;
use rhio_core::settings::nats::Nats;
use tokio::time::sleep;

use super::protocol::parse::Message;
use super::raw::connect::{ConnectError, Requirements, connect_with};
use super::raw::exchange::AskError;
use super::raw::{Incoming, Lost, ReadHalf, WriteHalf};
use super::servers::Servers;

pub(crate) mod shared;

const BACKOFF: Backoff = Backoff::new(Duration::from_millis(100), Duration::from_secs(5));

#[derive(Debug)]
pub enum ListenerEvent {
    Message(Message),
    /// The connection was lost for this reason, and messages may have been missed. The next call reconnects.
    Interrupted(String),
}

#[derive(Debug)]
struct Interest {
    subject: String,
    group: Option<&'static str>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Role {
    /// The daemon's listener. If the daemon freezes, a standby can make the server close (evict) it.
    Service,
    Client,
}

#[derive(Debug)]
pub struct Listener {
    servers: Arc<Servers>,
    role: Role,
    /// By subscription id.
    interests: BTreeMap<u64, Interest>,
    connection: Option<(WriteHalf, ReadHalf)>,
}

impl Listener {
    fn new(servers: Arc<Servers>, role: Role) -> Self {
        Self { servers, role, interests: BTreeMap::new(), connection: None }
    }

    /// Connects and subscribes to a filter. The server has read the subscription when this returns.
    pub async fn open(settings: Nats, filter: String) -> Result<Self, AskError> {
        let mut listener = Self::new(Servers::new(settings), Role::Client);
        listener.interests.insert(1, Interest { subject: filter, group: None });
        listener.connect().await?;
        Ok(listener)
    }

    /// Waits for the next event, and reconnects without limit. Cancelling it loses only a connection attempt.
    ///
    /// Fails when the server denies the subscription or rejects the connection.
    pub async fn next(&mut self) -> Result<ListenerEvent, AskError> {
        let mut backoff = BACKOFF.start();
        while self.connection.is_none() {
            match self.connect().await {
                Ok(_) => {}
                Err(AskError::Lost(_) | AskError::Connect(ConnectError::Unreachable { .. })) => {
                    sleep(backoff.next_delay()).await;
                }
                Err(error) => return Err(error),
            }
        }
        match self.receive().await {
            Err(AskError::Lost(lost)) => Ok(ListenerEvent::Interrupted(lost.to_string())),
            received => received.map(ListenerEvent::Message),
        }
    }

    /// Makes one attempt to connect, and sends all subscriptions.
    async fn connect(&mut self) -> Result<WriteHalf, AskError> {
        let purpose = if self.role == Role::Service { "service" } else { "client" };
        let needs = Requirements { small_buffers: self.role == Role::Service, ..Requirements::default() };
        let (writer, reader) = connect_with(&self.servers, purpose, needs).await?;
        if self.role == Role::Service {
            // A dead member of a queue group would swallow requests.
            writer.allow_eviction().await?;
        }
        for (sid, interest) in &self.interests {
            writer.subscribe_in(interest.subject.as_bytes(), interest.group.map(str::as_bytes), *sid).await?;
        }
        if self.role == Role::Client {
            // A denial precedes this response, and is read next.
            writer.round_trip().await?;
        }
        self.connection = Some((writer.clone(), reader));
        Ok(writer)
    }

    /// The next message. The connection survives a denial. Cancel-safe.
    async fn receive(&mut self) -> Result<Message, AskError> {
        let (_, reader) = self.connection.as_mut().ok_or(Lost::ClosedLocally)?;
        loop {
            match reader.next().await {
                Ok(Incoming::Message(message)) => return Ok(message),
                Ok(Incoming::Denied(denied)) => return Err(AskError::Denied(denied)),
                Ok(Incoming::Info(_) | Incoming::Interest(_)) => {}
                Err(lost) => {
                    self.connection = None;
                    return Err(lost.into());
                }
            }
        }
    }
}
