//! `rhio proof verify`. It uses no configuration, key or network.

use std::fs::File;
use std::io::{self, Read};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use rhio_core::id::{BlobHash, PublicKey};
use rhio_core::receipts::format::{Item, MAX_PROOF_LEN, Proof, ReceiptBinding};

use super::report::Report;
use crate::cli::output;
use crate::terminal;

/// What `rhio proof verify` takes.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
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

pub fn run(args: &Args, json: bool) -> ExitCode {
    match verify(args) {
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

fn verify(args: &Args) -> Result<Proof, String> {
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
