//! The consumer that rhio plays for a mirror's server.
//!
//! The server requests a consumer from its next sequence, and then stores each delivery under the sequence that it names.
//! Whatever lies between two deliveries is skipped for good. So each delivery comes with `after`: the author has signed
//! that its stream has no message between that sequence and this one.

use thiserror::Error;

/// The server continues elsewhere than the session does, as after a power cut or an election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
#[error("the mirror continues after sequence {position}")]
pub struct Rewind {
    pub position: u64,
}

/// What to do with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Push it with this consumer sequence.
    Deliver { number: u64 },
    /// The server has no consumer that is open.
    Wait,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Consumer {
    /// Differs from that of each earlier consumer.
    pub id: u64,
    pub inbox: String,
    /// The last sequence that the server has, or was sent.
    pub position: u64,
    deliveries: u64,
    /// The server has subscribed to the inbox.
    is_open: bool,
}

/// Sequences without messages, by the author's signature.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    pub after: u64,
    pub through: u64,
}

#[derive(Clone, Debug, Default)]
pub struct Feed {
    consumer: Option<Consumer>,
    skip: Option<Gap>,
}

impl Feed {
    /// Replaces the consumer with one for a server that has everything up to `stored`. Returns the position to report,
    /// up to which the server then skips.
    pub fn accept(&mut self, id: u64, inbox: String, stored: u64) -> u64 {
        let skip = self.skip.filter(|gap| (gap.after..gap.through).contains(&stored));
        let position = skip.map_or(stored, |gap| gap.through);
        self.consumer = Some(Consumer { id, inbox, position, deliveries: 0, is_open: false });
        position
    }

    pub fn subscribed(&mut self, inbox: &str) {
        if let Some(consumer) = self.consumer.as_mut().filter(|consumer| consumer.inbox == inbox) {
            consumer.is_open = true;
        }
    }

    pub fn unsubscribed(&mut self, inbox: &str) {
        self.consumer.take_if(|consumer| consumer.inbox == inbox);
    }

    /// Forgets the consumer, because the server will request another.
    pub fn close(&mut self) {
        self.consumer = None;
    }

    /// Lets the next consumer start after a gap that no message follows. It applies until it is replaced.
    pub fn set_skip(&mut self, gap: Option<Gap>) {
        self.skip = gap;
    }

    pub fn open_consumer(&self) -> Option<&Consumer> {
        self.consumer.as_ref().filter(|consumer| consumer.is_open)
    }

    /// The inbox of the consumer, open or not.
    pub fn inbox(&self) -> Option<&str> {
        self.consumer.as_ref().map(|consumer| consumer.inbox.as_str())
    }

    /// # Errors
    /// Unless the server is at `after`, or within the gap that follows it.
    pub fn deliver(&mut self, after: u64, seq: u64) -> Result<Step, Rewind> {
        let Some(consumer) = self.consumer.as_mut().filter(|consumer| consumer.is_open) else { return Ok(Step::Wait) };
        if !(after..seq).contains(&consumer.position) {
            return Err(Rewind { position: consumer.position });
        }
        consumer.position = seq;
        consumer.deliveries += 1;
        Ok(Step::Deliver { number: consumer.deliveries })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open_at(feed: &mut Feed, stored: u64) -> u64 {
        let position = feed.accept(stored, "inbox".to_owned(), stored);
        assert_eq!(feed.deliver(0, u64::MAX), Ok(Step::Wait));
        feed.subscribed("inbox");
        position
    }

    #[test]
    fn a_delivery_skips_only_what_the_author_has_signed_as_empty() {
        let mut feed = Feed::default();
        open_at(&mut feed, 5);
        assert_eq!(feed.deliver(3, 5), Err(Rewind { position: 5 }));
        assert_eq!(feed.deliver(5, 9), Ok(Step::Deliver { number: 1 }));
        open_at(&mut feed, 5);
        assert_eq!(feed.deliver(9, 10), Err(Rewind { position: 5 }));
    }

    #[test]
    fn a_skip_applies_only_to_a_server_inside_the_gap() {
        let mut feed = Feed::default();
        feed.set_skip(Some(Gap { after: 10, through: 20 }));
        assert_eq!([9, 10, 19, 21].map(|stored| open_at(&mut feed, stored)), [9, 20, 20, 21]);
    }
}
