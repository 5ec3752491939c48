//! Tests of blob transfer between a provider and a getter.

mod dishonest;
mod provider;
mod quic;
mod round_trip;
mod support;
