//! Buckets, data sets and collections.

mod buckets;
mod collections;
mod datasets;
