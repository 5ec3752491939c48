//! The `put` command: uploads a file, a folder or standard input into a published bucket.

use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};

use clap::Args;

use super::console::{Console, Failure, Timeout, complete};
use crate::datasets::{Client, Error, Event};

const HELP: &str = "\
Streams from this machine into a bucket that the node publishes, and returns once the object is
stored and in the catalog. For one object it prints the hash alone, after checking it against
its own. For a folder it prints the hash and BUCKET/KEY of each file, and skips symbolic links.
Files of a folder that the bucket already has are printed but not uploaded again.
With --json it prints one object per line.

NODE can only be the node that receives the upload: self, its name or its public key.";

/// The arguments of `put`.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Put {
    /// A file, a folder, or - for standard input
    path: PathBuf,

    /// Where to store it; a prefix for a folder, or if it ends with / [default: the node's import.bucket and the name of PATH]
    #[arg(value_name = "[NODE/]BUCKET/KEY")]
    destination: Option<String>,

    #[command(flatten)]
    timeout: Timeout,
}

impl Put {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        let console = Console::new(json);
        let outcome = self.put(&self.timeout.apply(client), &console).await;
        console.finish(outcome)
    }

    /// Whether the content comes from standard input.
    pub fn is_from_stdin(&self) -> bool {
        self.path.as_os_str() == "-"
    }

    async fn put(&self, client: &Client, console: &Console) -> Result<(), Failure> {
        let destination = match &self.destination {
            Some(address) => Some(without_own_node(client, address).await?),
            None => None,
        };
        let (bucket, key) = match destination.map(|text| text.split_once('/').unwrap_or((text, ""))) {
            Some(("", _)) => return Err(Failure::usage("the destination has no bucket; expected BUCKET/KEY")),
            Some((bucket, key)) => (Some(bucket), key),
            None => (None, ""),
        };
        if !self.is_from_stdin() && self.path.is_dir() {
            let prefix = if bucket.is_some() { key.to_owned() } else { self.name()? };
            return self.folder(client, bucket, &prefix, console).await;
        }
        let key = if key.is_empty() || key.ends_with('/') { format!("{key}{}", self.name()?) } else { key.to_owned() };
        let progress = |progress| console.progress(progress);
        let stored = match self.is_from_stdin() {
            true => client.upload(tokio::io::stdin(), bucket, &key, progress).await?,
            false => client.upload_file(&self.path, bucket, &key, progress).await?,
        };
        console.end_progress();
        console.result(&stored.hash.to_string(), &stored, "path", &self.path.to_string_lossy());
        Ok(())
    }

    async fn folder(
        &self,
        client: &Client,
        bucket: Option<&str>,
        prefix: &str,
        console: &Console,
    ) -> Result<(), Failure> {
        let skipped = AtomicU64::new(0);
        let events = |event: Event<'_>| match event {
            Event::Uploaded(path, stored) => {
                skipped.fetch_add(u64::from(stored.skipped), Ordering::Relaxed);
                let line = format!("{}  {}/{}", stored.hash, stored.bucket, stored.key);
                console.result(&line, stored, "path", &path.to_string_lossy());
            }
            event => console.event(&event, "path"),
        };
        let summary = client.upload_folder(&self.path, bucket, prefix, events).await?;
        let skipped = skipped.into_inner();
        let total = summary.succeeded + summary.failed;
        if skipped > 0 {
            console.note("note", format_args!("skipped {skipped} of {total} files as unchanged"));
        }
        complete(summary)
    }

    fn name(&self) -> Result<String, Failure> {
        if self.is_from_stdin() {
            return Err(Failure::usage("standard input has no name; give BUCKET/KEY"));
        }
        // `.` and `..` have a name only once they are resolved.
        let resolved = self.path.canonicalize().unwrap_or_default();
        let name = self.path.file_name().or(resolved.file_name()).and_then(|name| name.to_str());
        name.map(str::to_owned).ok_or_else(|| Failure::usage("the path has no name in UTF-8; give BUCKET/KEY"))
    }
}

/// Removes a leading `NODE/` that names the node itself. A published bucket with that name takes precedence.
async fn without_own_node<'a>(client: &Client, address: &'a str) -> Result<&'a str, Error> {
    let Some((first, rest)) = address.split_once('/').filter(|(first, _)| !first.is_empty()) else {
        return Ok(address);
    };
    let own = match client.catalogs_of("self").await {
        Ok(own) => own,
        Err(error) if first == "self" => return Err(error),
        // An upload may succeed where a listing fails, and otherwise reports the cause itself.
        Err(_) => return Ok(address),
    };
    let is_bucket = own.iter().any(|catalog| catalog.bucket == first);
    let is_own_node =
        !is_bucket && (first == "self" || client.catalogs_of(first).await.is_ok_and(|named| named == own));
    Ok(if is_own_node { rest } else { address })
}
