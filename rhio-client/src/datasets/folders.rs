//! Downloading a prefix and uploading a folder, several objects at a time.

use std::path::{Path, PathBuf};
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{fs, io};

use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;

use super::address;
use super::catalog::{Object, Query};
use super::client::Client;
use super::download::{Downloaded, place};
use super::error::Error;
use super::files::{PARTIAL, blocking};
use super::upload::Stored;
use crate::import::Progress;

const MAX_DOWNLOADS: usize = 8;
const MAX_UPLOADS: usize = 4;
/// After this many transient failures in a row, the other objects are not tried.
const MAX_FAILURES_IN_A_ROW: u32 = 16;

/// What happens during the transfer of a folder.
#[derive(Debug)]
#[non_exhaustive]
pub enum Event<'a> {
    /// This many more bytes are to be transferred.
    Queued(u64),
    /// This many more bytes were transferred, or were there already.
    Advanced(u64),
    /// An object is in its file.
    Downloaded(&'a Object, &'a Downloaded),
    /// A file is stored, or was already.
    Uploaded(&'a Path, &'a Stored),
    /// A symbolic link, a special file or a partial download is not uploaded.
    Ignored(&'a Path),
    /// The object with this key, or the file with this path, failed. The others continue.
    Failed(&'a str, &'a Error),
}

/// The result of the transfer of a folder.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
#[must_use = "single objects may have failed"]
pub struct Summary {
    /// Objects that were transferred, or were there already.
    pub succeeded: u64,
    /// Objects that failed.
    pub failed: u64,
}

impl Client {
    /// Downloads the objects below `NODE/BUCKET[/PREFIX]` into `folder`, each as [`Client::download_into`] does. The prefix
    /// is a folder, with or without a final slash, and is removed from the keys.
    ///
    /// # Errors
    /// When the listing fails, the token is refused, or many objects in a row are unreachable. Other failures are events.
    pub async fn download_folder(
        &self,
        address: &str,
        folder: impl AsRef<Path>,
        events: impl Fn(Event<'_>),
    ) -> Result<Summary, Error> {
        address::split_bucket(address)?;
        let mut query = Query::new(address);
        query.prefix = as_folder(&query.prefix);
        let prefix = query.prefix.clone();
        let mut pages = self.pages(query);
        let mut tally = Tally::new(&[401]);
        let client = Self { shared_progress: Some(Default::default()), ..self.clone() };
        while let Some(page) = pages.next().await? {
            // Checked after the listing, so that a wrong address is reported first.
            if !page.objects.is_empty() && tokio::fs::metadata(&folder).await.is_ok_and(|metadata| !metadata.is_dir()) {
                return Err(Error::file(folder.as_ref())(io::ErrorKind::NotADirectory.into()));
            }
            events(Event::Queued(page.objects.iter().fold(0, |sum, object| object.size.saturating_add(sum))));
            let downloads = page.objects.iter().map(|object| client.fetch(object, &prefix, folder.as_ref(), &events));
            tally.run(downloads, MAX_DOWNLOADS, &events).await?;
        }
        Ok(tally.summary)
    }

    async fn fetch(&self, object: &Object, prefix: &str, folder: &Path, events: &impl Fn(Event<'_>)) -> Outcome {
        let failed = |error| (object.key.clone(), error);
        let key = object.key.strip_prefix(prefix);
        let key = key.ok_or_else(|| failed(Error::Protocol("a key outside the prefix".to_owned())))?;
        // S3 tools mark a folder with an empty object.
        if object.size == 0 && object.key.ends_with('/') {
            let path = match key.strip_suffix('/') {
                Some(key) => place(folder, key).await.map_err(failed)?,
                None => folder.to_owned(),
            };
            return tokio::fs::create_dir_all(&path).await.map_err(Error::file(&path)).map_err(failed);
        }
        let downloaded = self.download_into(&object.into(), folder, key, advance(events)).await.map_err(failed)?;
        events(Event::Downloaded(object, &downloaded));
        Ok(())
    }

    /// Uploads the regular files below `folder`, each as [`Client::upload_file`] does, to `prefix`, a slash, and its relative
    /// path. Files that the bucket already has with the same hash are skipped.
    ///
    /// # Errors
    /// When the token is refused, the bucket is not published, or many files in a row cannot be sent. Other failures are events.
    pub async fn upload_folder(
        &self,
        folder: impl AsRef<Path>,
        bucket: Option<&str>,
        prefix: &str,
        events: impl Fn(Event<'_>),
    ) -> Result<Summary, Error> {
        let prefix = as_folder(prefix);
        let found = blocking(folder.as_ref(), |folder| Ok(walk(folder, prefix))).await?;
        let mut tally = Tally::new(&[401, 404]);
        found.ignored.iter().for_each(|path| events(Event::Ignored(path)));
        for (path, error) in found.unreadable {
            tally.add(Err((path.display().to_string(), Error::Invalid(error.to_string()))), &events)?;
        }
        events(Event::Queued(found.bytes));
        let known = match bucket {
            Some(bucket) => Some(bucket.to_owned()),
            None => self.only_bucket().await,
        };
        let bucket = &Destination { requested: bucket, known: known.map(OnceLock::from).unwrap_or_default() };
        let uploads = found.files.iter().map(|(path, key)| self.store(path, bucket, key, &events));
        tally.run(uploads, MAX_UPLOADS, &events).await?;
        Ok(tally.summary)
    }

    async fn store(&self, path: &Path, bucket: &Destination<'_>, key: &str, events: &impl Fn(Event<'_>)) -> Outcome {
        if let Some(name) = bucket.known.get()
            && let Some(stored) = self.unchanged(path, name, key).await
        {
            events(Event::Advanced(stored.size));
            events(Event::Uploaded(path, &stored));
            return Ok(());
        }
        let stored = self.upload_file(path, bucket.requested, key, advance(events)).await;
        let stored = stored.map_err(|error| (path.display().to_string(), error))?;
        bucket.known.get_or_init(|| stored.bucket.clone());
        events(Event::Uploaded(path, &stored));
        Ok(())
    }
}

/// The bucket of a folder's upload.
struct Destination<'a> {
    requested: Option<&'a str>,
    /// Its name. Which of several buckets is the node's default shows only in the first upload's response.
    known: OnceLock<String>,
}

fn as_folder(prefix: &str) -> String {
    if prefix.is_empty() || prefix.ends_with('/') { prefix.to_owned() } else { format!("{prefix}/") }
}

/// Turns one object's progress into events. Bytes that are transferred again count once.
fn advance(events: &impl Fn(Event<'_>)) -> impl Fn(Progress) {
    let most = AtomicU64::new(0);
    move |Progress { done, .. }| events(Event::Advanced(done.saturating_sub(most.fetch_max(done, Ordering::Relaxed))))
}

/// A failure has the name of what failed.
type Outcome = Result<(), (String, Error)>;

struct Tally {
    summary: Summary,
    failures_in_a_row: u32,
    /// Statuses that every other object would get too.
    fatal: &'static [u16],
}

impl Tally {
    fn new(fatal: &'static [u16]) -> Self {
        Self { summary: Summary::default(), failures_in_a_row: 0, fatal }
    }

    /// After a fatal error, the transfers in flight still finish, so that none leaves an empty partial file.
    async fn run(
        &mut self,
        transfers: impl Iterator<Item = impl Future<Output = Outcome>>,
        limit: usize,
        events: &impl Fn(Event<'_>),
    ) -> Result<(), Error> {
        let mut queued = transfers.fuse();
        let mut in_flight = FuturesUnordered::new();
        loop {
            in_flight.extend(queued.by_ref().take(limit - in_flight.len()));
            let Some(outcome) = in_flight.next().await else { return Ok(()) };
            if let Err(error) = self.add(outcome, events) {
                while in_flight.next().await.is_some() {}
                return Err(error);
            }
        }
    }

    fn add(&mut self, outcome: Outcome, events: &impl Fn(Event<'_>)) -> Result<(), Error> {
        let Err((name, error)) = outcome else {
            self.summary.succeeded += 1;
            self.failures_in_a_row = 0;
            return Ok(());
        };
        self.summary.failed += 1;
        self.failures_in_a_row += u32::from(error.is_transient());
        let is_fatal = error.status().is_some_and(|status| self.fatal.contains(&status));
        if is_fatal || self.failures_in_a_row >= MAX_FAILURES_IN_A_ROW {
            return Err(error);
        }
        events(Event::Failed(&name, &error));
        Ok(())
    }
}

#[derive(Default)]
struct Found {
    /// Paths and keys.
    files: Vec<(PathBuf, String)>,
    bytes: u64,
    ignored: Vec<PathBuf>,
    unreadable: Vec<(PathBuf, io::Error)>,
}

fn walk(folder: &Path, prefix: String) -> Found {
    let mut found = Found::default();
    let mut folders = vec![(folder.to_owned(), prefix)];
    while let Some((folder, prefix)) = folders.pop() {
        let entries = fs::read_dir(&folder).and_then(Iterator::collect::<io::Result<Vec<_>>>);
        for entry in entries.map_err(|error| found.unreadable.push((folder, error))).unwrap_or_default() {
            match (entry.metadata(), entry.file_name().to_str()) {
                (Err(error), _) => found.unreadable.push((entry.path(), error)),
                (_, None) => found.unreadable.push((entry.path(), io::Error::other("the name is not UTF-8"))),
                (Ok(metadata), Some(name)) if metadata.is_dir() => {
                    folders.push((entry.path(), format!("{prefix}{name}/")))
                }
                (Ok(metadata), Some(name)) if metadata.is_file() && !name.ends_with(PARTIAL) => {
                    found.bytes += metadata.len();
                    found.files.push((entry.path(), format!("{prefix}{name}")));
                }
                _ => found.ignored.push(entry.path()),
            }
        }
    }
    found.files.sort_unstable();
    found
}
