//! The NATS side: connections, rhio's own state stream, the streams that are read from and those that are written to.

#![forbid(unsafe_code)]

pub mod account;
mod barrier;
pub mod client;
pub mod connect;
pub mod consumers;
mod creation;
pub mod fault;
pub mod fence;
mod home;
pub mod idle;
mod inbound;
mod leader;
pub mod lease;
pub mod limits;
pub mod listener;
pub mod managed;
mod polling;
pub mod provision;
pub mod raw;
pub mod reader;
pub mod redundancy;
mod refusal;
pub mod replicas;
pub mod scan;
pub mod sender;
mod server_errors;
pub mod service;
pub mod sink;
pub mod source;
pub mod state;
mod subjects;
pub mod survey;
pub mod version;

#[cfg(test)]
mod tests {
    fn size<T: 'static, F: Future>(_: impl FnOnce(&'static mut T) -> F) -> usize {
        size_of::<F>()
    }

    /// A future is as large as its rarest branch, and is copied whenever it is made: at 10 kB that took a fifth of all time.
    /// So what is rare there is boxed.
    #[test]
    fn futures_that_are_made_for_each_message_are_small() {
        let sizes = [size(crate::source::Follower::next), size(crate::scan::Scan::next), size(crate::sink::Sink::told)];
        assert!(sizes.iter().all(|size| *size <= 1024), "{sizes:?}");
    }
}
