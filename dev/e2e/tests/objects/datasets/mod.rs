//! Data sets: light nodes, reads on demand, the S3 gateway, uploads, shards, receipts and proofs.

mod clients;
mod gateway;
mod light;
mod proofs;
mod reads;
mod receipts;
mod shards;
mod shared_destinations;
mod uploads;
