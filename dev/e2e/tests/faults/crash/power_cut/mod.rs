//! JetStream loses acknowledged writes: the server restarts with an older copy of its store.

mod cut;
mod epochs;
mod publisher;
mod random;
mod readers;
mod subscriber;
