//! `rhio.import`: puts a file into a published bucket, and hashes it in the same pass. A blob that a message names is
//! stored the same way, with an origin mark, and is not announced.

use std::fs::File;
use std::io::Read;
use std::path::{Component, Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use futures_util::stream;
use rhio_blobs::bucket::folder::mtime;
use rhio_blobs::bucket::{BodyError, Bucket, BucketError, Condition, Content, Etag, Labels, Part, Upload, Written};
use rhio_blobs::hashing::{Hashed, Hasher};
use rhio_blobs::outboard::OutboardDraft;
use rhio_core::catalog::Put;
use rhio_core::id::BlobHash;
use rhio_core::object::{Attributes, MTIME_ATTRIBUTE, ObjectKey};
use tokio::sync::mpsc;
use tokio::task::JoinSet;
use tokio::time::Instant;
use tracing::{info, warn};

use crate::objects::capabilities;
use crate::objects::context::Context;
use crate::objects::publication::BucketPublication;
use crate::objects::publisher::hashing;
use crate::objects::transfers::{Direction, TransferMeter};
use crate::objects::writer::inspect::has_content;
use crate::objects::writer::multipart_checkpoint::CheckpointedUpload;
use crate::settings::Import;
use crate::status::command_error::CommandError;

/// Parts that are under way at once.
const AT_ONCE: usize = 3;
/// Bytes that are read at once.
const PIECE: u64 = 1024 * 1024;
/// Pieces that wait.
const AHEAD: usize = 4;
/// How often a long import is logged.
const REPORT: Duration = Duration::from_secs(5);

/// What is to be imported.
#[derive(Clone, Debug)]
pub struct FileImport {
    /// The file.
    pub path: String,
    /// The bucket; `None`: the configured one, else the first that is published.
    pub bucket: Option<String>,
    /// The key; `None`: the path below the folder that may be imported from.
    pub key: Option<String>,
}

/// Imports a file. When this returns, the object is in the bucket and the catalog tells of it.
///
/// # Errors
/// When it may not be, or can't be; the bucket has nothing of it then.
pub async fn import(cx: &Context, config: &Import, request: FileImport) -> Result<Put, CommandError> {
    let place = place(cx, config, request.bucket.as_deref())?;
    let (path, dirs) = (PathBuf::from(&request.path), config.dirs.clone());
    let opened = tokio::task::spawn_blocking(move || open(&path, &dirs)).await;
    let Opened { file, size, time, below } =
        opened.map_err(|_| CommandError::new(500, "failed to open the file"))??;
    let key = match request.key {
        Some(key) => key,
        None => below
            .ok_or_else(|| CommandError::new(400, "the file name is not valid UTF-8; set \"key\" in the request"))?,
    };
    let key = ObjectKey::new(key).map_err(|error| CommandError::new(400, error.to_string()))?;
    let labels = Labels { attributes: attributes(&key, time), ..Labels::default() };
    let bucket = place.bucket.name();
    let progress = cx.store.transfers.begin(Direction::Import, bucket, &key, size, None);
    let begun = Instant::now();
    let put = {
        let keeping = keep(cx, &place, &key, (file, size), (&labels, &Condition::None), &progress);
        let reporting = report(&request.path, &progress);
        tokio::select! {
            kept = keeping => kept?,
            never = reporting => match never {},
        }
    };
    let (hash, seconds) = (put.hash, begun.elapsed().as_secs_f64());
    info!(code = "file_imported", path = request.path, bucket, %key, size, %hash, seconds, "imported file");
    Ok(put)
}

/// Where an imported file or a named blob goes.
pub(crate) struct Place {
    /// The bucket.
    pub(crate) bucket: Arc<dyn Bucket>,
    /// What tells others of it, if it is published.
    pub(crate) publication: Option<Arc<BucketPublication>>,
}

impl Place {
    fn of(publication: Arc<BucketPublication>) -> Self {
        Self { bucket: Arc::clone(&publication.bucket), publication: Some(publication) }
    }
}

/// The published bucket that is `wanted`, else the configured one, else the first.
pub(crate) fn place(cx: &Context, config: &Import, wanted: Option<&str>) -> Result<Place, CommandError> {
    let Some(name) = wanted.or(config.bucket.as_deref()) else {
        let first = cx.registry.publications().into_iter().next();
        return first.map(Place::of).ok_or_else(|| CommandError::new(404, "this node publishes no bucket"));
    };
    cx.registry.publication(name).map(Place::of).ok_or_else(|| {
        CommandError::new(404, format!("bucket '{name}' is not published by this node; import into a published bucket"))
    })
}

/// Writes content as an object. When this returns, the object is in the bucket. Unless the labels have an origin mark it is
/// this node's own, and the catalog has it if there is one.
pub(crate) async fn keep(
    cx: &Context,
    place: &Place,
    key: &ObjectKey,
    content: (impl Read + Send + 'static, u64),
    (labels, condition): (&Labels, &Condition),
    progress: &TransferMeter,
) -> Result<Put, CommandError> {
    let (bucket, size) = (&place.bucket, content.1);
    let catalog = place.publication.as_ref().filter(|_| labels.origin.is_none());
    if let Some(filter) = catalog.map(|publication| &publication.filter).filter(|filter| !filter.admits(key.as_str())) {
        let reason = match key.as_str().starts_with(&filter.prefix) {
            true => "matches the publication's 'exclude'".to_owned(),
            false => format!("is outside the published prefix '{}'", filter.prefix),
        };
        let message = format!("key '{key}' {reason}; set \"key\" to one that bucket '{}' publishes", bucket.name());
        return Err(CommandError::new(400, message));
    }
    let hold = place.publication.as_ref().map(|publication| publication.hold(key));
    if matches!(hold, Some(None)) {
        let words = format!(
            "another import to key '{key}' in bucket '{}' is in progress; retry when it has finished",
            bucket.name()
        );
        return Err(CommandError::new(409, words));
    }
    let (hash, draft) = store(cx, bucket, key, content, (labels, condition), progress).await?;
    progress.done();
    let failed = |reason: String| CommandError::new(503, reason);
    if catalog.is_some() {
        draft.keep(hash, size).map_err(|error| failed(format!("failed to write to 'blobs_dir': {error}")))?;
    }
    let object = bucket.head(key).await.map_err(|error| failed(error.to_string()))?;
    let object = object.filter(|object| object.size == size);
    let object = object
        .ok_or_else(|| CommandError::new(409, "another client overwrote or deleted the object during the import"))?;
    if place.publication.is_some() && labels.origin.is_some() && object.own_origin().is_none() {
        // Without its mark the next listing would publish it.
        bucket.delete_version(key, &object.etag).await.map_err(|error| failed(error.to_string()))?;
        let words = format!(
            "published bucket '{}' does not preserve the metadata that marks an object as replicated; set \
             'import.bucket' to a bucket that is not published",
            bucket.name()
        );
        return Err(CommandError::new(409, words));
    }
    let put = hashing::put(key, &object, hash);
    failpoint::hit("import-stored");
    if let Some(publication) = catalog
        && !publication.announce(put.clone()).await
    {
        return Err(failed(format!(
            "the file is stored in bucket '{}', but the catalog update is delayed; rhio publishes the object once \
             the catalog is writable",
            bucket.name()
        )));
    }
    Ok(put)
}

struct Opened {
    file: File,
    size: u64,
    /// When it was written, as an attribute has it.
    time: Option<String>,
    /// The path below the folder.
    below: Option<String>,
}

/// Opens a file if it is really below one of the folders, whatever links lead there.
fn open(path: &Path, dirs: &[PathBuf]) -> Result<Opened, CommandError> {
    if dirs.is_empty() {
        return Err(CommandError::new(403, "file import is disabled; set 'import.dirs' in the configuration"));
    }
    if !path.is_absolute() {
        return Err(CommandError::new(400, "the path must be absolute"));
    }
    // Only what is below the folders is looked at further: nobody learns from here which other files there are.
    let outside = || {
        let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        CommandError::new(403, format!("the file is outside the directories in 'import.dirs' ({})", names.join(", ")))
    };
    let looks_inside = dirs.iter().any(|dir| path.starts_with(dir));
    let unreadable = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound if looks_inside => CommandError::new(404, "file not found"),
        std::io::ErrorKind::PermissionDenied if looks_inside => {
            CommandError::new(403, "failed to read the file: permission denied")
        }
        _ if looks_inside => CommandError::new(500, format!("failed to read the file: {error}")),
        _ => outside(),
    };
    let real = path.canonicalize().map_err(unreadable)?;
    let root = |real: &Path| {
        dirs.iter().filter_map(|dir| dir.canonicalize().ok()).find(|dir| real.starts_with(dir) && real != dir)
    };
    root(&real).ok_or_else(outside)?;
    if !real.metadata().map_err(unreadable)?.is_file() {
        return Err(CommandError::new(400, "the path is not a regular file"));
    }
    let file = File::open(&real).map_err(unreadable)?;
    // Somebody may have put a link in its place since it was looked at: what counts is what was opened.
    let real = opened_path(&file).unwrap_or(real);
    let dir = root(&real).ok_or_else(outside)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(CommandError::new(400, "the path is not a regular file"));
    }
    let below = requested_name(path, dirs).or_else(|| real.strip_prefix(&dir).ok().map(Path::to_owned));
    let below = below.and_then(|below| below.to_str().map(str::to_owned));
    Ok(Opened { file, size: metadata.len(), time: mtime(&metadata), below })
}

/// The path below its directory as the request spells it. Links are not resolved: in a ConfigMap volume they lead into a
/// directory that is renamed with each update. `None` if the path has `..` or starts outside the directories.
fn requested_name(path: &Path, dirs: &[PathBuf]) -> Option<PathBuf> {
    let mut spellings = dirs.iter().flat_map(|dir| [Some(dir.clone()), dir.canonicalize().ok()]).flatten();
    let below = spellings.find_map(|dir| path.strip_prefix(dir).ok().filter(|below| below.file_name().is_some()))?;
    below.components().map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
}

#[cfg(target_os = "linux")]
fn opened_path(file: &File) -> Option<PathBuf> {
    use std::os::fd::AsRawFd;
    std::fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

#[cfg(not(target_os = "linux"))]
fn opened_path(_: &File) -> Option<PathBuf> {
    None
}

/// What the name tells of the content, and the file's time.
fn attributes(key: &ObjectKey, time: Option<String>) -> Attributes {
    let guessed = mime_guess::from_path(key.as_str()).first_raw();
    let kind = guessed.map(|kind| ("content-type".to_owned(), kind.to_owned()));
    Attributes::keep(kind.into_iter().chain(time.map(|time| (MTIME_ATTRIBUTE.to_owned(), time))))
}

type Pieces = mpsc::Receiver<Bytes>;

/// Reads and hashes on a thread of its own; pieces come as they are read.
fn read(
    mut content: impl Read + Send + 'static,
    size: u64,
    draft: OutboardDraft,
) -> (Pieces, tokio::task::JoinHandle<std::io::Result<Hashed<OutboardDraft>>>) {
    let (sender, pieces) = mpsc::channel(AHEAD);
    let task = tokio::task::spawn_blocking(move || {
        let mut hasher = Hasher::new(draft);
        loop {
            let mut buffer = Vec::with_capacity(PIECE.min(size.saturating_sub(hasher.size()).max(1)) as usize);
            let read = content.by_ref().take(PIECE).read_to_end(&mut buffer)?;
            if read == 0 {
                break;
            }
            hasher.update(&buffer)?;
            if sender.blocking_send(buffer.into()).is_err() {
                return Err(std::io::Error::other("the upload was cancelled"));
            }
        }
        hasher.finish()
    });
    (pieces, task)
}

/// Writes the object, and says its hash.
async fn store(
    cx: &Context,
    bucket: &Arc<dyn Bucket>,
    key: &ObjectKey,
    (content, size): (impl Read + Send + 'static, u64),
    (labels, condition): (&Labels, &Condition),
    progress: &TransferMeter,
) -> Result<(BlobHash, OutboardDraft), CommandError> {
    let part = capabilities::of(&**bucket).buffered_part_size(size);
    let (mut pieces, hashing) = read(content, size, cx.store.outboards.draft());
    let changed = || CommandError::new(409, "the file changed during the import; retry when it is complete");
    let unreadable = |error: std::io::Error| CommandError::new(500, format!("failed to read the file: {error}"));
    let failed = |error: BucketError| CommandError::new(503, format!("failed to write the object: {error}"));
    if size <= part {
        let mut content = BytesMut::with_capacity(size as usize);
        while let Some(piece) = pieces.recv().await.filter(|piece| content.len() + piece.len() <= size as usize) {
            content.extend_from_slice(&piece);
        }
        drop(pieces);
        let Hashed { hash, size: read, sink: draft } = hashing.await.map_err(|_| changed())?.map_err(unreadable)?;
        if read != size {
            return Err(changed());
        }
        let content = Content::from_bytes(content.freeze());
        let written = bucket.put(key, content, labels, condition).await.map_err(failed)?;
        check(&**bucket, key, &written, (&hash, size)).await?;
        progress.add(size);
        return Ok((hash, draft));
    }
    let mut upload = CheckpointedUpload::import(cx, &**bucket, key, size, labels)
        .await
        .map_err(|e| CommandError::new(503, e.to_string()))?;
    let outcome = async {
        let mut parts = Parts {
            bucket,
            upload: upload.id(),
            part,
            size,
            begun: 0,
            current: None,
            running: JoinSet::new(),
            stored: Vec::new(),
            checked: true,
        };
        while let Some(piece) = pieces.recv().await {
            parts.write(piece, progress).await.map_err(failed)?;
        }
        let (mut stored, checked) = parts.finish(progress).await.map_err(failed)?;
        let Hashed { hash, size: read, sink: draft } = hashing.await.map_err(|_| changed())?.map_err(unreadable)?;
        if read != size {
            return Err(changed());
        }
        stored.sort_by_key(|part| part.number);
        let mut written = bucket.complete(upload.id(), &stored, condition).await.map_err(failed)?;
        written.checked &= checked;
        check(&**bucket, key, &written, (&hash, size)).await?;
        Ok((hash, draft))
    }
    .await;
    let ended = if outcome.is_ok() { upload.forget(cx).await } else { upload.abort(cx, &**bucket).await };
    if let Err(error) = ended {
        warn!(
            code = "import_cleanup_failed",
            bucket = bucket.name(),
            %key,
            %error,
            "failed to clean up a multipart upload after an import; retrying at the next start"
        );
    }
    outcome
}

/// Fails when the bucket does not have what it has confirmed.
async fn check(
    bucket: &dyn Bucket,
    key: &ObjectKey,
    written: &Written<Etag>,
    content: (&BlobHash, u64),
) -> Result<(), CommandError> {
    if written.checked {
        return Ok(());
    }
    let failed = |error: String| CommandError::new(503, format!("failed to verify the object: {error}"));
    let object = bucket.head(key).await.map_err(|error| failed(error.to_string()))?;
    let kept = match &object {
        Some(object) => has_content(bucket, key, object, content).await.map_err(|error| failed(error.to_string()))?,
        None => false,
    };
    if kept {
        return Ok(());
    }
    // What is not what was imported must not be published.
    bucket.delete(key).await.map_err(|error| failed(error.to_string()))?;
    Err(CommandError::new(503, "the stored object does not match the uploaded data; check the S3 server's storage"))
}

/// An upload that is being written, piece by piece. Parts are uploaded while they are read, so that memory does not grow
/// with their size.
struct Parts<'a> {
    bucket: &'a Arc<dyn Bucket>,
    upload: &'a Upload,
    /// Bytes of a part, a multiple of [`PIECE`].
    part: u64,
    size: u64,
    /// Bytes of the parts that have begun.
    begun: u64,
    /// The part that is being written, and the bytes that it lacks.
    current: Option<(mpsc::Sender<Result<Bytes, BodyError>>, u64)>,
    running: JoinSet<Result<Written<Part>, BucketError>>,
    /// The parts that are stored.
    stored: Vec<Part>,
    /// Whether each of them was checked.
    checked: bool,
}

impl Parts<'_> {
    async fn write(&mut self, piece: Bytes, progress: &TransferMeter) -> Result<(), BucketError> {
        if self.current.is_none() {
            while self.running.len() >= AT_ONCE {
                self.one(progress).await?;
            }
            self.begin();
        }
        let Some((sender, left)) = &mut self.current else { return Ok(()) };
        *left = left.saturating_sub(piece.len() as u64);
        let done = *left == 0;
        // Where the upload has ended early, its end tells why.
        let _ = sender.send(Ok(piece)).await;
        if done {
            self.current = None;
        }
        Ok(())
    }

    fn begin(&mut self) {
        let (offset, number) = (self.begun, self.begun / self.part + 1);
        let len = self.part.min(self.size.saturating_sub(offset));
        self.begun += len;
        let (sender, receiver) = mpsc::channel(AHEAD);
        let pieces =
            stream::unfold(receiver, async |mut receiver| receiver.recv().await.map(|piece| (piece, receiver)));
        let content = Content { len, body: Box::pin(pieces) };
        let (bucket, upload) = (Arc::clone(self.bucket), self.upload.clone());
        self.running.spawn(async move { bucket.put_part(&upload, number as u32, offset, content).await });
        self.current = Some((sender, len));
    }

    async fn one(&mut self, progress: &TransferMeter) -> Result<(), BucketError> {
        if let Some(stored) = self.running.join_next().await {
            let part = stored.map_err(|error| BucketError::Body(error.to_string()))??;
            progress.add(part.what.size);
            self.checked &= part.checked;
            self.stored.push(part.what);
        }
        Ok(())
    }

    async fn finish(mut self, progress: &TransferMeter) -> Result<(Vec<Part>, bool), BucketError> {
        self.current = None;
        while !self.running.is_empty() {
            self.one(progress).await?;
        }
        Ok((self.stored, self.checked))
    }
}

enum Never {}

/// Logs how far a long import is.
async fn report(path: &str, progress: &TransferMeter) -> Never {
    loop {
        tokio::time::sleep(REPORT).await;
        let now = progress.report();
        info!(
            code = "file_import_progress",
            path,
            done = now.done,
            size = now.size,
            bytes_per_second = now.rate as u64,
            "importing file"
        );
    }
}
