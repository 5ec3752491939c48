//! Clusters with three NATS servers: leaders that change, servers that are started anew, ways between them that are cut.

mod each;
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
mod support;
