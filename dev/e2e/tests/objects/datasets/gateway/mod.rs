//! The S3 gateway of a light node, as S3 clients see it.

mod comparison;
mod fixture;
mod operations;
mod providers;
mod sources;
mod third_party;
