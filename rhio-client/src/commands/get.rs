//! The `get` command: downloads an object, a byte range or a prefix, to files or to standard output.

use std::io::{self, IsTerminal};
use std::ops::Bound;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use bytes::Bytes;
use clap::Args;
use tokio::io::AsyncWriteExt;

use super::console::{Console, Failure, Timeout, complete};
use crate::datasets::refresh::Refresh;
use crate::datasets::{Client, Downloaded, Error, Event, Reader, Stat, place};
use crate::import::Progress;

const HELP: &str = "\
The node fetches what it does not store from the author or a replica, and verifies each byte. A
file is replaced only when it is complete. Run the command again to resume; files that have the
right hash are skipped. A prefix is a folder: NODE/BUCKET/a/ writes the key a/b/c to PATH/b/c. A
key that would leave the folder fails alone, with exit status 1.

Prints the path of each file; with --json, one object per line.";

/// The arguments of `get`.
#[derive(Clone, Debug, Args)]
#[command(after_help = HELP)]
#[group(skip)]
pub struct Get {
    /// An object, a prefix, or a hash
    #[arg(value_name = "NODE/BUCKET/KEY|HASH")]
    address: String,

    /// File or folder to write; - is standard output [default: the last part of the name; - with --range]
    #[arg(short, long, value_name = "PATH")]
    output: Option<PathBuf>,

    /// Only bytes A to B, both inclusive; A- reads to the end, and -N the last N bytes
    #[arg(long, value_name = "A-B", value_parser = parse_range, allow_hyphen_values = true)]
    range: Option<ByteRange>,

    #[command(flatten)]
    timeout: Timeout,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum ByteRange {
    Span(u64, u64),
    Last(u64),
}

fn parse_range(text: &str) -> Result<ByteRange, &'static str> {
    const EXPECTED: &str = "expected a byte range such as 0-1023, 1024- or -512";
    let number = |text: &str| text.parse::<u64>().map_err(|_| EXPECTED);
    match text.split_once('-').ok_or(EXPECTED)? {
        ("", count) => number(count).map(ByteRange::Last),
        (first, "") => Ok(ByteRange::Span(number(first)?, u64::MAX)),
        (first, last) if number(first)? > number(last)? => Err("the range ends before it starts"),
        (first, last) => Ok(ByteRange::Span(number(first)?, number(last)?)),
    }
}

impl Get {
    /// Runs the command and prints its result.
    pub async fn run(self, client: &Client, json: bool) -> ExitCode {
        let console = Console::new(json && !self.is_to_stdout());
        let outcome = self.get(&self.timeout.apply(client), &console).await;
        console.finish(outcome)
    }

    /// Whether the content goes to standard output, where nothing else may then be printed.
    pub fn is_to_stdout(&self) -> bool {
        self.output.as_ref().map_or(self.range.is_some(), |path| path.as_os_str() == "-" || path == "/dev/stdout")
    }

    /// The last part of the address.
    fn name(&self) -> &str {
        self.address.trim_end_matches('/').rsplit('/').next().unwrap_or_default()
    }

    fn bounds(&self, size: u64) -> (Bound<u64>, Bound<u64>) {
        match self.range {
            None => (Bound::Unbounded, Bound::Unbounded),
            Some(ByteRange::Span(first, last)) => (Bound::Included(first), Bound::Included(last)),
            Some(ByteRange::Last(count)) => (Bound::Included(size.saturating_sub(count)), Bound::Excluded(size)),
        }
    }

    async fn get(&self, client: &Client, console: &Console) -> Result<(), Failure> {
        let slashes = self.address.matches('/').count();
        let is_single = self.range.is_some() || self.is_to_stdout();
        let missing = if slashes == 1 || self.address.ends_with('/') {
            if is_single {
                return Err(Failure::usage("--range and -o - need one object, not a prefix"));
            }
            Failure::new(format_args!("no objects below {}", self.address))
        } else {
            match client.stat(&self.address).await {
                Ok(object) => return self.object(client, &object, console).await,
                Err(error) if error.status() == Some(404) && slashes > 0 && !is_single => error.into(),
                Err(error) => return Err(error.into()),
            }
        };
        let folder = match &self.output {
            Some(folder) => folder.clone(),
            None => place(Path::new("."), self.name()).await?,
        };
        let events = |event: Event<'_>| match event {
            Event::Downloaded(object, file) => {
                print(console, &format!("{}/{}/{}", object.node, object.bucket, object.key), file)
            }
            event => console.event(&event, "key"),
        };
        let summary = client.download_folder(&self.address, folder, events).await?;
        if summary.succeeded + summary.failed == 0 { Err(missing) } else { complete(summary) }
    }

    async fn object(&self, client: &Client, object: &Stat, console: &Console) -> Result<(), Failure> {
        let path = match &self.output {
            _ if self.is_to_stdout() => return self.stream(client, object, None, console).await,
            None => place(Path::new("."), self.name()).await?,
            Some(path) if path.is_dir() || path.to_string_lossy().ends_with('/') => place(path, self.name()).await?,
            // A device or a pipe must not be replaced.
            Some(path) if path.exists() && !path.is_file() => {
                return self.stream(client, object, Some(path), console).await;
            }
            // The user named this link.
            Some(path) if path.is_symlink() => path.canonicalize().map_err(|error| unwritable(path, &error))?,
            Some(path) => {
                let folder = path.parent().unwrap_or(path);
                std::fs::create_dir_all(folder).map_err(|error| unwritable(folder, &error))?;
                path.clone()
            }
        };
        let file = match self.range {
            Some(_) => self.download_range(client, object, &path, console).await?,
            None => client.download(object, path, |progress| console.progress(progress)).await?,
        };
        console.end_progress();
        print(console, &self.address, &file);
        Ok(())
    }

    async fn download_range(
        &self,
        client: &Client,
        object: &Stat,
        path: &Path,
        console: &Console,
    ) -> Result<Downloaded, Error> {
        let mut refresh = Refresh::new(object);
        loop {
            let bounds = self.bounds(refresh.object.size);
            match client.download_range(&refresh.object, bounds, path, |progress| console.progress(progress)).await {
                Ok(file) => return Ok(file),
                Err(error) => refresh.retry(client, error).await?,
            }
        }
    }

    /// Reads the first chunk of the current version. Once that is written, the version cannot change.
    async fn open(&self, client: &Client, object: &Stat) -> Result<(Reader, Option<Bytes>), Error> {
        let mut refresh = Refresh::new(object);
        loop {
            let mut reader = client.read(&refresh.object, self.bounds(refresh.object.size))?;
            match reader.next().await {
                Ok(first) => return Ok((reader, first)),
                Err(error) => refresh.retry(client, error).await?,
            }
        }
    }

    /// Writes to a special file, or to standard output.
    async fn stream(
        &self,
        client: &Client,
        object: &Stat,
        path: Option<&Path>,
        console: &Console,
    ) -> Result<(), Failure> {
        let has_bar = path.is_some() || !io::stdout().is_terminal();
        let mut file = match path {
            Some(path) => {
                let file = tokio::fs::File::options().write(true).open(path).await;
                Some((path, file.map_err(|error| unwritable(path, &error))?))
            }
            None => None,
        };
        let (mut reader, mut next) = self.open(client, object).await?;
        let size = reader.remaining() + next.as_ref().map_or(0, |first| first.len() as u64);
        while let Some(chunk) = next {
            match &mut file {
                Some((path, file)) => match file.write_all(&chunk).await.and(file.flush().await) {
                    Err(error) if error.kind() == io::ErrorKind::BrokenPipe => break,
                    written => written.map_err(|error| unwritable(path, &error))?,
                },
                None if console.write(&chunk) => {}
                None => break,
            }
            if has_bar {
                console.progress(Progress { done: size - reader.remaining(), size });
            }
            next = reader.next().await?;
        }
        Ok(())
    }
}

fn unwritable(path: &Path, error: &io::Error) -> Failure {
    Failure::new(format_args!("{}: {error}", path.display()))
}

fn print(console: &Console, address: &str, file: &Downloaded) {
    console.result(&file.path.to_string_lossy(), file, "source", address);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_are_those_of_http() {
        assert_eq!(parse_range("5-5"), Ok(ByteRange::Span(5, 5)));
        assert_eq!(parse_range("5-"), Ok(ByteRange::Span(5, u64::MAX)));
        assert_eq!(parse_range("-5"), Ok(ByteRange::Last(5)));
        for wrong in ["", "-", "5", "6-5", "a-b", "1-2-3", "1-2,4-5", "0-99999999999999999999"] {
            assert!(parse_range(wrong).is_err(), "{wrong}");
        }
    }
}
