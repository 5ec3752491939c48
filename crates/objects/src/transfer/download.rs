//! Downloads a byte range of an object, and fails over between its sources.
//!
//! Each piece (a chunk of content) is verified against the object's hash before it is returned, so the next source
//! continues at the first missing byte. An implementation of [`Sources`] ranks the sources, and decides when one has
//! failed or is too slow.

use std::ops::Range;

use bytes::Bytes;

/// The sources of one download, and its requests in flight. `remaining` is the range that has not been received.
pub trait Sources: Send {
    type Source: Send;
    type Error: Send;

    /// The best source that has not been tried.
    fn select(&mut self, remaining: &Range<u64>) -> Option<Self::Source>;

    /// Sends a request to a source. Returns whether it is in flight.
    fn request(&mut self, source: Self::Source, remaining: &Range<u64>) -> impl Future<Output = bool> + Send;

    /// Waits on the requests in flight. An error ends the download, even if sources are left.
    fn receive(&mut self, remaining: &Range<u64>) -> impl Future<Output = Result<Event, Self::Error>> + Send;

    /// The download's error once every source has failed.
    fn exhausted(&mut self, remaining: &Range<u64>) -> Self::Error;
}

pub enum Event {
    /// The next verified bytes.
    Piece(Bytes),
    End,
    /// No request is left: the source has failed, or was dropped for being slow. Another one has to continue.
    Failover,
    /// The requests in flight are slow. Another source, if there is one, races them.
    Hedge,
}

pub struct Download<S> {
    pub sources: S,
    remaining: Range<u64>,
}

impl<S: Sources> Download<S> {
    /// Sends no request yet.
    pub fn new(sources: S, range: Range<u64>) -> Self {
        Self { sources, remaining: range }
    }

    /// The offset of the next byte in the object.
    pub fn offset(&self) -> u64 {
        self.remaining.start
    }

    /// Tries the sources in order until a request is in flight.
    pub async fn connect(&mut self) -> Result<(), S::Error> {
        if self.request().await { Ok(()) } else { Err(self.sources.exhausted(&self.remaining)) }
    }

    /// The next verified bytes; `None` at the end.
    pub async fn next(&mut self) -> Result<Option<Bytes>, S::Error> {
        loop {
            let event = self.sources.receive(&self.remaining).await?;
            match event {
                Event::Piece(piece) => {
                    self.remaining.start += piece.len() as u64;
                    return Ok(Some(piece));
                }
                Event::End => return Ok(None),
                Event::Failover => self.connect().await?,
                Event::Hedge => _ = self.request().await,
            }
        }
    }

    async fn request(&mut self) -> bool {
        while let Some(source) = self.sources.select(&self.remaining) {
            if self.sources.request(source, &self.remaining).await {
                return true;
            }
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use std::collections::VecDeque;

    use super::*;

    /// Sources that either accept or refuse a request, and the events that they produce.
    struct Script {
        accepts: VecDeque<bool>,
        events: VecDeque<Event>,
        requested: Vec<Range<u64>>,
    }

    impl Sources for Script {
        type Source = bool;
        type Error = u64;

        fn select(&mut self, _: &Range<u64>) -> Option<bool> {
            self.accepts.pop_front()
        }

        async fn request(&mut self, accepts: bool, remaining: &Range<u64>) -> bool {
            self.requested.push(remaining.clone());
            accepts
        }

        async fn receive(&mut self, _: &Range<u64>) -> Result<Event, u64> {
            Ok(self.events.pop_front().unwrap())
        }

        fn exhausted(&mut self, remaining: &Range<u64>) -> u64 {
            remaining.start
        }
    }

    fn download(accepts: &[bool], events: Vec<Event>) -> Download<Script> {
        let script = Script { accepts: accepts.to_vec().into(), events: events.into(), requested: Vec::new() };
        Download::new(script, 10..16)
    }

    fn piece(text: &'static str) -> Event {
        Event::Piece(Bytes::from(text))
    }

    #[tokio::test]
    async fn the_next_source_continues_at_the_first_missing_byte() {
        let mut download =
            download(&[true, false, true], vec![piece("ab"), Event::Failover, piece("cdef"), Event::End]);
        download.connect().await.unwrap();
        assert_eq!(download.next().await, Ok(Some(Bytes::from("ab"))));
        assert_eq!(download.next().await, Ok(Some(Bytes::from("cdef"))));
        assert_eq!(download.next().await, Ok(None));
        assert_eq!(download.sources.requested, [10..16, 12..16, 12..16]);
    }

    #[tokio::test]
    async fn running_out_of_sources_fails_a_failover_but_not_a_hedge() {
        let mut download = download(&[true], vec![Event::Failover, Event::Hedge, piece("ab"), Event::Failover]);
        assert_eq!(download.next().await, Ok(Some(Bytes::from("ab"))));
        assert_eq!(download.next().await, Err(12));
    }
}
