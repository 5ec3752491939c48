//! Change notifications for a folder bucket (a directory tree that serves as a bucket), from inotify, with one watch
//! for each directory.
//!
//! A watch belongs to an inode, so it does not cover a drive that is mounted on its directory later. All watches are
//! therefore set up again when the drives below the bucket change. inotify also misses changes on network file systems
//! and after a queue overflow. The publisher's periodic listings find those.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ffi::OsStr;
use std::fs::{self, File};
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::object::ObjectKey;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::BucketDir;
use super::aside::is_set_aside;
use super::names::{Name, Prefix};
use super::volumes::Volumes;
use crate::bucket::{Change, Changes};

/// The debounce delay after an event, so that changes are reported in batches.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// A batch with more keys than this is reported as [`Change::Any`].
const MAX_BATCH_KEYS: usize = 1000;
/// The size of the event buffer, in bytes.
const BUFFER_LEN: usize = 64 << 10;

/// A watched directory: its path and its key prefix.
type Folder = (PathBuf, Prefix);

struct Watch {
    dir: BucketDir,
    fd: Arc<AsyncFd<OwnedFd>>,
    folders: HashMap<i32, Folder>,
    ready: VecDeque<Change>,
    /// `/proc/self/mounts`, which signals `POLLPRI` after every mount and unmount. `None` if it cannot be polled.
    mount_table: Option<AsyncFd<File>>,
    /// The drives at and below the bucket's folder when the watches were added.
    volumes: Option<Volumes>,
    /// A drive was mounted or unmounted since then.
    needs_restart: bool,
}

pub(super) async fn start(dir: BucketDir) -> io::Result<Changes> {
    let watch = Watch::new(dir).await?;
    Ok(Box::pin(futures_util::stream::unfold(watch, async |mut watch| {
        while watch.ready.is_empty() {
            if watch.needs_restart {
                let dir = watch.dir.clone();
                // The old watches count against the user's limit until they are dropped.
                drop(watch);
                watch = Watch::new(dir).await.ok()?;
                watch.ready.push_back(Change::Any);
            } else {
                watch.next_batch().await.ok()?;
            }
        }
        watch.ready.pop_front().map(|change| (change, watch))
    })))
}

async fn read_volumes(dir: BucketDir) -> Option<Volumes> {
    tokio::task::spawn_blocking(move || dir.volumes(None)).await.ok()?.ok()
}

/// Waits for a mount or unmount anywhere on the host.
async fn mount_event(mount_table: Option<&AsyncFd<File>>) -> io::Result<()> {
    let Some(mount_table) = mount_table else { return std::future::pending().await };
    mount_table.ready(Interest::PRIORITY).await?.clear_ready();
    Ok(())
}

/// Watches folders recursively. Skips unreadable ones, as listings do.
async fn add(dir: BucketDir, fd: Arc<AsyncFd<OwnedFd>>, folders: Vec<Folder>) -> io::Result<Vec<(i32, Folder)>> {
    let work = move || {
        let mut rest = folders;
        let mut added = Vec::new();
        let flags = WatchFlags::CLOSE_WRITE
            | WatchFlags::CREATE
            | WatchFlags::MOVE
            | WatchFlags::DELETE
            | WatchFlags::ATTRIB
            | WatchFlags::DELETE_SELF
            | WatchFlags::MOVE_SELF
            | WatchFlags::ONLYDIR
            | WatchFlags::DONT_FOLLOW;
        while let Some((path, prefix)) = rest.pop() {
            match inotify::add_watch(fd.get_ref().as_fd(), &path, flags) {
                Ok(number) => added.push((number, (path.clone(), prefix.clone()))),
                // The watch limit is reached. Fail, because a partial watch would miss changes.
                Err(error @ (rustix::io::Errno::NOSPC | rustix::io::Errno::NOMEM)) => return Err(error.into()),
                Err(_) => continue,
            }
            for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir())
                    && is_within_prefix(&dir, &path, &prefix, &entry.file_name())
                {
                    rest.extend(below(&prefix, &entry.file_name()).map(|below| (entry.path(), below)));
                }
            }
        }
        Ok(added)
    };
    tokio::task::spawn_blocking(work).await.map_err(io::Error::other)?
}

/// Whether a name in a watched folder is below the bucket's prefix, or leads there.
fn is_within_prefix(dir: &BucketDir, folder: &Path, keys: &Prefix, name: &OsStr) -> bool {
    let start = below(keys, name).unwrap_or_else(|| keys.clone()).display_path();
    let is_split_segment = matches!(keys.name(name), Some(Name::Partial(_)));
    !dir.is_state_dir(&folder.join(name))
        && !is_set_aside(name)
        && (is_split_segment || start.starts_with(&dir.prefix) || dir.prefix.starts_with(&start))
}

/// The key prefix of a subfolder. A `Partial` name is one piece of a key segment that is too long for a file name.
fn below(prefix: &Prefix, name: &OsStr) -> Option<Prefix> {
    Some(match prefix.name(name)? {
        Name::Complete(key) => Prefix::below(&key),
        Name::Partial(partial) => partial,
    })
}

/// An inotify event.
struct Event {
    /// The watch descriptor.
    folder: i32,
    flags: ReadFlags,
    /// Both events of one rename have the same.
    cookie: u32,
    name: Vec<u8>,
}

/// What the events since the last debounce have reported.
#[derive(Default)]
struct Batch {
    keys: BTreeSet<ObjectKey>,
    new_folders: Vec<Folder>,
    /// The files that have left their names and were not [set aside](super::aside), by cookie.
    renamed: HashMap<u32, ObjectKey>,
}

fn read(fd: &OwnedFd) -> io::Result<Vec<Event>> {
    let mut buffer = vec![MaybeUninit::uninit(); BUFFER_LEN];
    let mut reader = Reader::new(fd, &mut buffer);
    let mut events = Vec::new();
    loop {
        match reader.next() {
            Ok(event) => {
                let name = event.file_name().map(|name| name.to_bytes().to_vec()).unwrap_or_default();
                events.push(Event { folder: event.wd(), flags: event.events(), cookie: event.cookie(), name });
            }
            Err(error) if events.is_empty() => return Err(error.into()),
            Err(_) => return Ok(events),
        }
        if reader.is_buffer_empty() {
            return Ok(events);
        }
    }
}

impl Watch {
    #[allow(deprecated, reason = "`AsyncFd`'s new constructors are unsafe, and both descriptors are owned exclusively")]
    async fn new(dir: BucketDir) -> io::Result<Self> {
        // Subscribe to mounts first, so that none is missed while the watches are added.
        let mount_table =
            File::open("/proc/self/mounts").and_then(|table| AsyncFd::with_interest(table, Interest::PRIORITY)).ok();
        let volumes = read_volumes(dir.clone()).await;
        let fd = Arc::new(AsyncFd::new(inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?)?);
        let root = (dir.folder(), Prefix::default());
        let folders = add(dir.clone(), Arc::clone(&fd), vec![root]).await?.into_iter().collect();
        Ok(Self { dir, fd, folders, ready: VecDeque::new(), mount_table, volumes, needs_restart: false })
    }

    async fn next_batch(&mut self) -> io::Result<()> {
        if self.folders.is_empty() {
            return Err(io::Error::other("the bucket directory no longer exists"));
        }
        let fd = Arc::clone(&self.fd);
        tokio::select! {
            readable = fd.readable() => readable?.retain_ready(),
            event = mount_event(self.mount_table.as_ref()) => {
                event?;
                self.needs_restart = read_volumes(self.dir.clone()).await != self.volumes;
                return Ok(());
            }
        }
        tokio::time::sleep(DEBOUNCE).await;
        let mut batch = Batch::default();
        let mut needs_listing = false;
        loop {
            let mut ready = fd.readable().await?;
            let Ok(events) = ready.try_io(|fd| read(fd.get_ref())) else { break };
            for event in events? {
                needs_listing |= self.handle_event(event, &mut batch);
            }
            if batch.keys.len() + batch.renamed.len() > MAX_BATCH_KEYS {
                needs_listing = true;
                break;
            }
        }
        let Batch { keys, new_folders, renamed } = batch;
        needs_listing |= !renamed.is_empty();
        if !new_folders.is_empty() {
            let added = add(self.dir.clone(), Arc::clone(&self.fd), new_folders).await?;
            self.folders.extend(added);
            // A new folder may have got files before it was watched.
            needs_listing = true;
        }
        if keys.len() <= MAX_BATCH_KEYS {
            self.ready.extend(keys.into_iter().map(Change::Object));
        }
        self.ready.extend(needs_listing.then_some(Change::Any));
        Ok(())
    }

    /// Returns whether to request a listing (`Change::Any`), as for a file that an application has removed.
    fn handle_event(&mut self, event: Event, batch: &mut Batch) -> bool {
        let Event { folder, flags, cookie, name } = event;
        // An unmount removes the drive's watches, even if it is back before the volumes are compared.
        self.needs_restart |= flags.intersects(ReadFlags::UNMOUNT);
        if flags.intersects(ReadFlags::IGNORED) {
            return self.folders.remove(&folder).is_some();
        }
        let Some((path, prefix)) = self.folders.get(&folder) else {
            return flags.intersects(ReadFlags::QUEUE_OVERFLOW);
        };
        if flags.intersects(ReadFlags::MOVE_SELF) {
            // The bucket's folder may be replaced. The move of a subfolder is also reported by its parent.
            if *path == self.dir.folder() {
                self.folders.clear();
            }
            return true;
        }
        let name = Path::new(OsStr::from_bytes(&name));
        if flags.intersects(ReadFlags::MOVED_TO) && is_set_aside(name.as_os_str()) {
            batch.keys.extend(batch.renamed.remove(&cookie).filter(|key| key.as_str().starts_with(&self.dir.prefix)));
        }
        if !name.as_os_str().is_empty() && !is_within_prefix(&self.dir, path, prefix, name.as_os_str()) {
            return false;
        }
        let appeared = flags.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if flags.intersects(ReadFlags::ISDIR) {
            if appeared {
                batch.new_folders.extend(below(prefix, name.as_os_str()).map(|below| (path.join(name), below)));
            }
            return !flags.intersects(ReadFlags::ATTRIB);
        }
        if !appeared && !flags.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::ATTRIB | ReadFlags::MOVED_FROM) {
            return true;
        }
        let key = match prefix.name(name.as_os_str()) {
            Some(Name::Complete(key)) => ObjectKey::new(key).ok(),
            _ => None,
        };
        match key.filter(|key| self.dir.object(key) == path.join(name)) {
            Some(key) if flags.intersects(ReadFlags::MOVED_FROM) => batch.renamed.insert(cookie, key).is_some(),
            Some(key) => {
                if key.as_str().starts_with(&self.dir.prefix) {
                    batch.keys.insert(key);
                }
                false
            }
            // No valid key maps to this file name. A listing reports it as skipped.
            None => true,
        }
    }
}
