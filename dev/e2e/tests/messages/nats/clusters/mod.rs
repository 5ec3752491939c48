//! Clusters of three NATS servers: leader changes, restarts and partitions.

mod failover;
mod full_queues;
mod identity;
mod leaderless_consumer;
mod leaders;
mod limits;
mod order;
mod partitions;
mod redundancy;
mod restarts;
mod seeded_failover;
mod soak;
mod stream_faults;
mod support;
