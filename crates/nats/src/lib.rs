//! rhio's use of NATS: connections, the JetStream API, source and destination streams, and the state stream.
//!
//! `docs/design/glossary.md` defines the terms that these modules share, such as record, position and incarnation.

#![forbid(unsafe_code)]

mod api_error;
pub mod client;
pub mod connection;
pub mod consumers;
pub mod fault;
pub mod jetstream;
mod leader;
pub mod lease;
pub mod listing;
pub mod managed;
pub mod mirror;
pub mod provision;
pub mod read;
pub mod sender;
pub mod service;
pub mod sink;
pub mod source;
pub mod state;

#[cfg(test)]
mod tests {
    fn size<T: 'static, F: Future>(_: impl FnOnce(&'static mut T) -> F) -> usize {
        size_of::<F>()
    }

    /// A future is as large as its rarest branch, and is copied each time it is created, so rare branches are boxed.
    #[test]
    fn per_message_futures_are_small() {
        let sizes = [
            size(crate::source::Follower::next),
            size(crate::source::Follower::next_update),
            size(crate::read::scan::Scan::next),
            size(crate::sink::Sink::next_ack),
        ];
        assert!(sizes.iter().all(|size| *size <= 1024), "{sizes:?}");
    }
}
