//! Nodes and what is between them: who may read what, networks that fail, and peers that break the protocol.

mod access;
mod bind_address;
mod bucket_faulty_replicas;
mod bucket_providers;
mod bucket_replicas;
mod chains;
mod compact;
mod discovery;
mod false_health;
mod fan_out;
mod faulty_replicas;
mod forks;
mod forwarding;
mod join;
mod negotiation;
mod partitions;
mod parts;
mod protocol_author;
mod protocol_blobs;
mod protocol_blobs_content;
mod protocol_blobs_reader;
mod protocol_reader;
mod republishing;
mod row;
mod same_key;
mod stopping;
