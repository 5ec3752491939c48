//! Serves `rhio.import`, which stores a file from the node's own file system in a published bucket. Only files below
//! the directories in `import.dirs` can be read.

use std::fs::File;
use std::io::Read;
use std::path::{Component, Path, PathBuf};
use std::time::Duration;

use futures_util::future::BoxFuture;
use futures_util::stream;
use rhio_api::{CommandError, ErrorKind};
use rhio_blobs::bucket::folder::mtime;
use rhio_blobs::bucket::{Condition, ObjectMetadata};
use rhio_core::log::catalog::Put;
use rhio_core::object::ObjectKey;
use rhio_core::settings::router::Import;
use tokio::sync::mpsc;
use tokio::time::Instant;
use tracing::info;

use super::source::Source;
use super::target::{self, attributes};
use rhio_objects::context::Context;
use rhio_objects::store::transfers::{Direction, TransferMeter};

/// Bytes per read.
const PIECE_SIZE: u64 = 1024 * 1024;
/// How many reads may wait for the upload.
const QUEUE_LEN: usize = 4;
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

#[derive(Clone, Debug)]
pub struct FileImport {
    /// An absolute path below one of `import.dirs`.
    pub path: String,
    /// The bucket; `None`: the configured one, else the first that is published.
    pub bucket: Option<String>,
    /// The key; `None`: the path relative to its directory in `import.dirs`.
    pub key: Option<String>,
}

/// On success the object is in the bucket and in its catalog, the signed log that subscribers follow.
pub fn import<'a>(
    cx: &'a Context,
    config: &'a Import,
    request: FileImport,
) -> BoxFuture<'a, Result<Put, CommandError>> {
    Box::pin(async move {
        let target = target::find(cx, config, request.bucket.as_deref())?;
        let path = PathBuf::from(&request.path);
        let dirs = config.dirs.clone();
        let opened = tokio::task::spawn_blocking(move || open(&path, &dirs)).await;
        let OpenedFile { file, size, time, relative } =
            opened.map_err(|_| CommandError::new(ErrorKind::Internal, "failed to open the file"))??;
        let not_utf8 = || CommandError::invalid("the file name is not valid UTF-8; set \"key\" in the request");
        let key = request.key.or(relative).ok_or_else(not_utf8)?;
        let key = ObjectKey::new(key).map_err(|error| CommandError::invalid(error.to_string()))?;
        // The first `None` has the content type guessed from the key. The second says that the transfer involves no peer.
        let metadata = ObjectMetadata { attributes: attributes(&key, None, time), ..ObjectMetadata::default() };
        let bucket = target.bucket.name();
        let progress = cx.store.transfers.begin(Direction::Import, bucket, &key, size, None);
        let started = Instant::now();
        let put = {
            let storing = target::store(cx, &target, &key, source(file, size), &metadata, &Condition::None, &progress);
            let reporting = log_progress(&request.path, &progress);
            tokio::select! {
                stored = storing => stored?,
                never = reporting => match never {},
            }
        };
        let hash = put.hash;
        let seconds = started.elapsed().as_secs_f64();
        info!(code = "file_imported", path = request.path, bucket, %key, size, %hash, seconds, "imported file");
        Ok(put)
    })
}

struct OpenedFile {
    file: File,
    size: u64,
    /// The `mtime` attribute.
    time: Option<String>,
    /// The path relative to its directory in `import.dirs`.
    relative: Option<String>,
}

/// Opens a file if it is below one of `dirs` after symbolic links are resolved.
fn open(path: &Path, dirs: &[PathBuf]) -> Result<OpenedFile, CommandError> {
    let forbidden = |message: &str| CommandError::new(ErrorKind::Forbidden, message);
    if dirs.is_empty() {
        return Err(forbidden("file import is disabled; set 'import.dirs' in the configuration"));
    }
    if !path.is_absolute() {
        return Err(CommandError::invalid("the path must be absolute"));
    }
    // Every failure outside the directories gets this error, so that a client cannot probe for other files.
    let outside = || {
        let names: Vec<String> = dirs.iter().map(|dir| dir.display().to_string()).collect();
        forbidden(&format!("the file is outside the directories in 'import.dirs' ({})", names.join(", ")))
    };
    let seems_inside = dirs.iter().any(|dir| path.starts_with(dir));
    let unreadable = |error: std::io::Error| match error.kind() {
        std::io::ErrorKind::NotFound if seems_inside => CommandError::not_found("file not found"),
        std::io::ErrorKind::PermissionDenied if seems_inside => forbidden("failed to read the file: permission denied"),
        _ if seems_inside => CommandError::new(ErrorKind::Internal, format!("failed to read the file: {error}")),
        _ => outside(),
    };
    let real = path.canonicalize().map_err(unreadable)?;
    let root = |real: &Path| {
        dirs.iter().filter_map(|dir| dir.canonicalize().ok()).find(|dir| real.starts_with(dir) && real != dir)
    };
    root(&real).ok_or_else(outside)?;
    if !real.metadata().map_err(unreadable)?.is_file() {
        return Err(CommandError::invalid("the path is not a regular file"));
    }
    let file = File::open(&real).map_err(unreadable)?;
    // The path may have been replaced by a link since the check, so the opened file is checked too.
    let real = opened_path(&file).unwrap_or(real);
    let dir = root(&real).ok_or_else(outside)?;
    let metadata = file.metadata().map_err(unreadable)?;
    if !metadata.is_file() {
        return Err(CommandError::invalid("the path is not a regular file"));
    }
    let relative = requested_name(path, dirs).or_else(|| real.strip_prefix(&dir).ok().map(Path::to_owned));
    let relative = relative.and_then(|relative| relative.to_str().map(str::to_owned));
    Ok(OpenedFile { file, size: metadata.len(), time: mtime(&metadata), relative })
}

/// The path below its directory as the request spells it. Links are not resolved: in a ConfigMap volume they lead into
/// a directory that is renamed with each update. `None` if the path has `..` or starts outside the directories.
fn requested_name(path: &Path, dirs: &[PathBuf]) -> Option<PathBuf> {
    let mut spellings = dirs.iter().flat_map(|dir| [Some(dir.clone()), dir.canonicalize().ok()]).flatten();
    let relative =
        spellings.find_map(|dir| path.strip_prefix(dir).ok().filter(|relative| relative.file_name().is_some()))?;
    relative.components().map(|part| matches!(part, Component::Normal(_)).then_some(part)).collect()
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

/// Reads the file on a blocking thread, ahead of the upload.
fn source(mut file: File, size: u64) -> Source {
    let (sender, mut pieces) = mpsc::channel(QUEUE_LEN);
    tokio::task::spawn_blocking(move || {
        loop {
            let mut buffer = Vec::with_capacity(PIECE_SIZE.min(size) as usize);
            let piece = match file.by_ref().take(PIECE_SIZE).read_to_end(&mut buffer) {
                Ok(0) => return,
                Ok(_) => Ok(buffer.into()),
                Err(error) => Err(CommandError::new(ErrorKind::Internal, format!("failed to read the file: {error}"))),
            };
            if sender.blocking_send(piece).is_err() {
                return;
            }
        }
    });
    let body = Box::pin(stream::poll_fn(move |cx| pieces.poll_recv(cx)));
    let wrong_size = CommandError::conflict("the file changed during the import; retry when it is complete");
    Source { body, size: Some(size), hash: None, wrong_size }
}

async fn log_progress(path: &str, progress: &TransferMeter) -> ! {
    loop {
        tokio::time::sleep(PROGRESS_INTERVAL).await;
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
