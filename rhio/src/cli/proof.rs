//! `rhio proof export` and `rhio proof verify`. A proof is a file with signed evidence of who published one object or
//! message, and which subscribers signed a receipt for it. A receipt is bound to the item by the hash chain of the
//! author's log, or only by its position in that log.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::time::{Duration, UNIX_EPOCH};

use axum::http::Request;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rhio_api::operations::HttpOp;
use rhio_api::times::rfc3339;
use rhio_client::datasets::{Body, Client};
use rhio_core::id::{BlobHash, Digest, LogId, OpHash, PublicKey};
use rhio_core::log::descriptor::About;
use rhio_core::receipts::format::{Item, MAX_PROOF_LEN, Proof, ReceiptBinding};
use serde::Serialize;

use crate::cli::client::NodeClient;
use crate::cli::output::{self, CommandResult};
use crate::terminal;

/// Longer than the daemon's own timeout, whose error says more.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What `rhio proof export` takes.
#[derive(Clone, Debug, clap::Args)]
pub struct ExportArgs {
    /// The object or message, in the author's names; NODE is needed if several authors have this bucket or stream
    #[arg(value_name = "[NODE/]BUCKET/KEY|[NODE/]STREAM/SEQ")]
    item: String,

    /// Where to write the proof
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,

    /// The author's name or public key, in place of NODE/
    #[arg(long)]
    node: Option<String>,

    /// Needed only if a bucket and a stream have the same name
    #[arg(long, value_parser = ["object", "message"])]
    kind: Option<String>,
}

pub async fn export(node: NodeClient, args: ExportArgs, json: bool) -> CommandResult {
    let fetched = tokio::time::timeout(TIMEOUT, fetch(&node, &args)).await;
    let proof = fetched.map_err(|_| "timed out waiting for the proof")?.map_err(|error| error.to_string())?;
    let written = std::fs::write(&args.output, proof.encode());
    written.map_err(|error| format!("failed to write {}: {error}", args.output.display()))?;
    Report::of(&proof).print(json);
    if proof.signers().is_empty() {
        terminal::report("warning", "no receipt covers this item yet, so the proof shows only that it was published");
    }
    Ok(ExitCode::SUCCESS)
}

async fn fetch(node: &NodeClient, args: &ExportArgs) -> anyhow::Result<Proof> {
    let mut uri = format!("{}?wait=true", HttpOp::Proof.path());
    for (name, value) in [("item", Some(&args.item)), ("node", args.node.as_ref()), ("kind", args.kind.as_ref())] {
        uri.extend(value.map(|value| format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))));
    }
    let client = Client::new(node.transport().await.map_err(anyhow::Error::msg)?);
    let response = client.send(Request::get(uri).body(Body::empty())?).await?;
    Ok(Proof::verify(response.into_body().bytes(MAX_PROOF_LEN).await?)?)
}

/// What `rhio proof verify` takes.
#[derive(Clone, Debug, clap::Args)]
pub struct VerifyArgs {
    /// The proof file
    #[arg(value_name = "FILE")]
    proof: PathBuf,

    /// Fail unless this public key is the author
    #[arg(long, value_name = "KEY")]
    author: Option<PublicKey>,

    /// Fail unless this public key signed for the item; repeatable
    #[arg(long, value_name = "KEY")]
    signer: Vec<PublicKey>,

    /// Fail unless each --signer is bound to the item by the hash chain, not only by position
    #[arg(long, requires = "signer")]
    require_chain: bool,

    /// Fail unless this local file has the object's content
    #[arg(long, value_name = "PATH")]
    content: Option<PathBuf>,
}

/// Verifies a proof file. It uses no configuration, key or network.
pub fn verify(args: &VerifyArgs, json: bool) -> ExitCode {
    match read_and_check(args) {
        Ok(proof) => {
            Report::of(&proof).print(json);
            ExitCode::SUCCESS
        }
        Err(error) => {
            terminal::report("error", &error);
            if json {
                output::print_json(&serde_json::json!({ "valid": false, "error": error }));
            }
            ExitCode::FAILURE
        }
    }
}

fn read_and_check(args: &VerifyArgs) -> Result<Proof, String> {
    let mut bytes = Vec::new();
    let read = File::open(&args.proof).and_then(|file| file.take(MAX_PROOF_LEN as u64 + 1).read_to_end(&mut bytes));
    read.map_err(|error| unreadable(&args.proof, &error))?;
    let proof = Proof::verify(bytes.into()).map_err(|error| format!("{} is invalid: {error}", args.proof.display()))?;

    let author = proof.descriptor().author;
    if let Some(required) = args.author.filter(|required| *required != author) {
        return Err(format!("the author is {author}, not {required}"));
    }
    for required in &args.signer {
        let signer = proof.signers().iter().find(|signer| signer.key == *required);
        let signer = signer.ok_or_else(|| format!("the proof has no receipt of {required}"))?;
        if args.require_chain && signer.binding != ReceiptBinding::Chain {
            return Err(format!("the receipt of {required} is bound to the item by position only"));
        }
    }
    if let Some(path) = &args.content {
        let Item::Object { put, .. } = proof.item() else {
            return Err("--content applies to objects, and this proof is about a message".to_owned());
        };
        let (hash, size) = hash_file(path).map_err(|error| unreadable(path, &error))?;
        if (hash, size) != (put.hash, put.size) {
            let path = path.display();
            let object = format!("{} bytes with hash {}", put.size, put.hash);
            return Err(format!("{path} has {size} bytes with hash {hash}, but the object has {object}"));
        }
    }
    Ok(proof)
}

fn hash_file(path: &Path) -> io::Result<(BlobHash, u64)> {
    let mut hasher = blake3::Hasher::new();
    hasher.update_reader(File::open(path)?)?;
    Ok((BlobHash::from_bytes(hasher.finalize().into()), hasher.count()))
}

fn unreadable(path: &Path, error: &io::Error) -> String {
    format!("failed to read {}: {error}", path.display())
}

/// A verified proof, for printing as text or JSON.
#[derive(Serialize)]
struct Report {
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
    fn of(proof: &Proof) -> Self {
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

    fn print(&self, json: bool) {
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
