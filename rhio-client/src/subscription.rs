//! Subscribes to a subject and verifies each message.

use rhio_core::settings::nats::Nats;
use rhio_core::signed::SubjectMapping;
use rhio_nats::connection::listener::{Listener, ListenerEvent};
use rhio_nats::connection::raw::exchange::AskError;

use crate::received::{Received, Verifier};

/// An event of a subscription.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message has arrived.
    Message(Box<Received>),
    /// The connection was lost, for this reason. Messages that are published before the reconnect are missed.
    Interrupted(String),
}

/// Receives and verifies the messages that are published under a filter from now on.
#[derive(Debug)]
pub struct Subscription {
    listener: Listener,
    verifier: Verifier,
}

// Released as unwind safe, which the connection's mutexes would take away.
impl std::panic::UnwindSafe for Subscription {}
impl std::panic::RefUnwindSafe for Subscription {}

impl Subscription {
    /// Subscribes. The filter may have wildcards.
    ///
    /// # Errors
    /// If the connection fails, or the server denies the subject.
    pub async fn open(settings: Nats, filter: impl Into<String>) -> Result<Self, AskError> {
        Ok(Self { listener: Listener::open(settings, filter.into()).await?, verifier: Verifier::default() })
    }

    /// Also verifies messages that rhio stores under a subscription's `local_subject`.
    #[must_use]
    pub fn with_mappings(mut self, mappings: impl IntoIterator<Item = SubjectMapping>) -> Self {
        self.verifier.mappings.extend(mappings);
        self
    }

    /// Waits for the next event, without a timeout. A lost connection is re-established automatically.
    ///
    /// # Errors
    /// If the server denies the subject, or rejects the credentials.
    pub async fn next(&mut self) -> Result<Event, AskError> {
        Ok(match self.listener.next().await? {
            ListenerEvent::Interrupted(reason) => Event::Interrupted(reason),
            ListenerEvent::Message(message) => {
                let subject = message.shared_subject();
                let block = message.shared_headers();
                let received = self.verifier.receive(subject, block, message.shared_payload());
                Event::Message(Box::new(received))
            }
        })
    }
}
