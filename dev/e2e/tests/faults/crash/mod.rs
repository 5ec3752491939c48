//! Crashes at fail points and at random must not lose, duplicate or reorder anything.

mod bounded;
mod buckets;
mod points;
mod power_cut;
mod queues;
mod random;
mod stranded;
mod streams;
mod support;
mod uncommitted;
