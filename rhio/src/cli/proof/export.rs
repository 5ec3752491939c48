//! `rhio proof export`: gets the signed evidence that one object or message was published and received, and saves it.

use std::path::PathBuf;
use std::process::ExitCode;
use std::time::Duration;

use axum::http::Request;
use percent_encoding::{NON_ALPHANUMERIC, utf8_percent_encode};
use rhio_api::operations::HttpOp;
use rhio_client::datasets::{Body, Client};
use rhio_core::receipts::format::{MAX_PROOF_LEN, Proof};

use super::report::Report;
use crate::cli::client::NodeClient;
use crate::cli::output::CommandResult;
use crate::terminal;

/// Longer than the daemon's own timeout, whose error says more.
const TIMEOUT: Duration = Duration::from_secs(60);

/// What `rhio proof export` takes.
#[derive(Clone, Debug, clap::Args)]
pub struct Args {
    /// The object or message, in the author's names
    #[arg(value_name = "BUCKET/KEY|STREAM/SEQ")]
    item: String,

    /// Where to write the proof
    #[arg(short, long, value_name = "FILE")]
    output: PathBuf,

    /// The author's name or public key, if several authors have this bucket or stream
    #[arg(long)]
    node: Option<String>,

    /// Needed only if a bucket and a stream have the same name
    #[arg(long, value_parser = ["object", "message"])]
    kind: Option<String>,
}

pub async fn run(node: NodeClient, args: Args, json: bool) -> CommandResult {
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

async fn fetch(node: &NodeClient, args: &Args) -> anyhow::Result<Proof> {
    let mut uri = format!("{}?wait=true", HttpOp::Proof.path());
    for (name, value) in [("item", Some(&args.item)), ("node", args.node.as_ref()), ("kind", args.kind.as_ref())] {
        uri.extend(value.map(|value| format!("&{name}={}", utf8_percent_encode(value, NON_ALPHANUMERIC))));
    }
    let client = Client::new(node.transport().await.map_err(anyhow::Error::msg)?);
    let response = client.send(Request::get(uri).body(Body::empty())?).await?;
    Ok(Proof::verify(response.into_body().bytes(MAX_PROOF_LEN).await?)?)
}
