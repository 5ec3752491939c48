//! One test suite for every kind of bucket: real S3 servers, scripted servers and folders.

mod attributes;
mod buckets;
mod conditions;
mod credentials;
mod fake;
mod folder;
mod keys;
mod multipart;
mod object_lock;
mod objects;
mod reads;
mod responses;
mod retry;
mod s3;
mod setup;
mod writes;
