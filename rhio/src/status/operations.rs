//! Describes signed operations and forks for the API. No IO.

use std::time::{Duration, SystemTime};

use rhio_api::model;
use rhio_api::times::rfc3339;
use rhio_core::log::descriptor;
use rhio_core::log::fork::{Contradiction, Fork};
use rhio_core::log::operation::Operation;

pub fn fork(fork: &Fork) -> model::Fork {
    let evidence = |operation: &Operation| model::SignedOperation {
        operation: operation.seq().0,
        hash: operation.hash().to_string(),
        signed: rfc3339(SystemTime::UNIX_EPOCH + Duration::from_micros(operation.signed_at())),
        raw: hex::encode(operation.raw()),
    };
    model::Fork {
        author: fork.first().author().to_string(),
        log: fork.first().log().to_string(),
        contradiction: match fork.contradiction() {
            Contradiction::SameNumber => model::Contradiction::SameNumber,
            Contradiction::BrokenChain => model::Contradiction::BrokenChain,
        },
        operations: vec![evidence(fork.first()), evidence(fork.second())],
    }
}

pub fn operation(operation: &Operation) -> model::Operation {
    let (describes, count) = match operation.kind() {
        descriptor::Kind::Messages => (model::OperationKind::Messages, operation.records().len()),
        descriptor::Kind::Bucket => (model::OperationKind::Catalog, operation.entries().len()),
    };
    let sequences = (!operation.records().is_empty()).then(|| (operation.first().seq.0, operation.through().seq.0));
    model::Operation {
        hash: operation.hash().to_string(),
        log: operation.log().to_string(),
        author: operation.author().to_string(),
        operation: operation.seq().0,
        backlink: operation.backlink().map(|hash| hash.to_string()),
        signed: rfc3339(SystemTime::UNIX_EPOCH + Duration::from_micros(operation.signed_at())),
        describes,
        count: count as u64,
        first_sequence: sequences.map(|(first, _)| first),
        last_sequence: sequences.map(|(_, last)| last),
        bytes: operation.raw().len() as u64,
    }
}
