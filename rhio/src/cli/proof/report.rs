//! Prints a verified proof as text or JSON: who published an object or message, and which subscribers signed a receipt for
//! it. A receipt is bound to the item by the hash chain of the author's log, or only by its position in that log.

use std::time::{Duration, UNIX_EPOCH};

use rhio_api::times::rfc3339;
use rhio_core::id::{BlobHash, Digest, LogId, OpHash, PublicKey};
use rhio_core::log::descriptor::About;
use rhio_core::receipts::format::{Item, Proof, ReceiptBinding};
use serde::Serialize;

use crate::cli::output;
use crate::terminal;

#[derive(Serialize)]
pub(super) struct Report {
    valid: bool,
    author: PublicKey,
    item: ItemReport,
    log: LogId,
    operation: u64,
    operation_hash: OpHash,
    published_at: String,
    signers: Vec<SignerReport>,
    exporter: PublicKey,
    exported_at: String,
}

#[derive(Serialize)]
#[serde(tag = "kind", rename_all = "lowercase")]
enum ItemReport {
    Object { bucket: String, key: String, hash: BlobHash, size: u64 },
    Message { stream: String, sequence: u64, subject: Option<String>, time: String, digest: Digest },
}

#[derive(Serialize)]
struct SignerReport {
    public_key: PublicKey,
    signed_at: String,
    binding: &'static str,
}

fn time(since_epoch: Duration) -> String {
    rfc3339(UNIX_EPOCH + since_epoch)
}

impl Report {
    pub(super) fn of(proof: &Proof) -> Self {
        let name = match &proof.descriptor().about {
            About::Messages(source) => source.stream.clone(),
            About::Bucket(bucket) => bucket.clone(),
        };
        let item = match proof.item() {
            Item::Object { put, .. } => {
                ItemReport::Object { bucket: name, key: put.key.to_string(), hash: put.hash, size: put.size }
            }
            Item::Message { record, subject } => ItemReport::Message {
                stream: name,
                sequence: record.position.seq.0,
                subject: subject.as_ref().map(|subject| String::from_utf8_lossy(subject).into_owned()),
                time: time(Duration::from_nanos(record.position.time)),
                digest: record.digest,
            },
        };
        let signers = proof.signers().iter().map(|signer| SignerReport {
            public_key: signer.key,
            signed_at: time(Duration::from_millis(signer.claim.time)),
            binding: match signer.binding {
                ReceiptBinding::Chain => "chain",
                ReceiptBinding::Position => "position",
            },
        });
        let operation = proof.operation();
        Self {
            valid: true,
            author: operation.author(),
            item,
            log: operation.log(),
            operation: operation.seq().0,
            operation_hash: operation.hash(),
            published_at: time(Duration::from_micros(operation.signed_at())),
            signers: signers.collect(),
            exporter: proof.exporter(),
            exported_at: time(Duration::from_millis(proof.exported_at())),
        }
    }

    pub(super) fn print(&self, json: bool) {
        if json {
            return output::print_json(self);
        }
        for (label, value) in self.rows() {
            output::print(&terminal::line(&format!("{label:<10} {value}")));
        }
    }

    fn rows(&self) -> Vec<(&'static str, String)> {
        let mut rows = vec![("proof", "valid".to_owned()), ("author", self.author.to_string())];
        match &self.item {
            ItemReport::Object { bucket, key, hash, size } => rows.extend([
                ("object", format!("{bucket}/{key}")),
                ("hash", hash.to_string()),
                ("size", format!("{size} bytes")),
            ]),
            ItemReport::Message { stream, sequence, subject, time, digest } => rows.extend([
                ("message", format!("{stream}/{sequence}")),
                ("subject", subject.clone().unwrap_or_else(|| "(not included)".to_owned())),
                ("time", time.clone()),
                ("digest", digest.to_string()),
            ]),
        }
        rows.push(("published", format!("{}, in operation {}", self.published_at, self.operation)));
        rows.extend(self.signers.iter().map(|SignerReport { public_key, signed_at, binding }| {
            ("signer", format!("{public_key} at {signed_at}, bound by {binding}"))
        }));
        if self.signers.is_empty() {
            rows.push(("signer", "none".to_owned()));
        }
        rows.push(("exporter", format!("{} at {}", self.exporter, self.exported_at)));
        if self.signers.iter().any(|signer| signer.binding == "position") {
            let note = "a receipt bound by position could be for another item if the author signed two histories";
            rows.push(("note", note.to_owned()));
        }
        rows
    }
}
