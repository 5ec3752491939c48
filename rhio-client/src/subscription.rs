//! Listens and verifies.

use rhio_core::messages::signed::SubjectMapping;
use rhio_core::settings::nats::Nats;
use rhio_nats::listener::{Heard, Listener};
use rhio_nats::raw::exchange::AskError;

use crate::received::{Received, Verifier};

/// What a subscription gives.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Event {
    /// A message.
    Message(Box<Received>),
    /// The connection was lost, for this reason. What is published until it is there again does not come.
    Interrupted(String),
}

/// Everything that is published under a filter from now on, verified.
#[derive(Debug)]
pub struct Subscription {
    listener: Listener,
    verifier: Verifier,
}

// Released as unwind safe, which the connection's mutexes would take away.
impl std::panic::UnwindSafe for Subscription {}
impl std::panic::RefUnwindSafe for Subscription {}

impl Subscription {
    /// Begins. The filter may have wildcards.
    ///
    /// # Errors
    /// When no server takes us, or it forbids the subject.
    pub async fn open(settings: Nats, filter: impl Into<String>) -> Result<Self, AskError> {
        Ok(Self { listener: Listener::open(settings, filter.into()).await?, verifier: Verifier::default() })
    }

    /// Also verifies messages that rhio stores under a subscription's `local_subject`.
    #[must_use]
    pub fn with_mappings(mut self, mappings: impl IntoIterator<Item = SubjectMapping>) -> Self {
        self.verifier.mappings.extend(mappings);
        self
    }

    /// The next message, waiting for it as long as it takes. A lost connection is made again by itself.
    ///
    /// # Errors
    /// When the server forbids the subject, or refuses our credentials.
    pub async fn next(&mut self) -> Result<Event, AskError> {
        Ok(match self.listener.next().await? {
            Heard::Interrupted(reason) => Event::Interrupted(reason),
            Heard::Message(message) => {
                let (subject, block) = (message.shared_subject(), message.shared_headers());
                let received = self.verifier.receive(subject, block, message.shared_payload());
                Event::Message(Box::new(received))
            }
        })
    }
}
