//! Tells of changes in a bucket as they happen. The system watches each folder of its own, and says when a file there was
//! written, moved or deleted. What goes untold, on shared disks or where too much happens at once, listings find.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::ffi::OsStr;
use std::fs;
use std::io;
use std::mem::MaybeUninit;
use std::os::fd::{AsFd as _, OwnedFd};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use rhio_core::object::ObjectKey;
use rustix::fs::inotify::{self, CreateFlags, ReadFlags, Reader, WatchFlags};
use tokio::io::unix::AsyncFd;

use super::Place;
use super::names::{Name, Prefix};
use crate::bucket::{Change, Changes};

/// What is waited for after a change, so that several are told at once.
const GATHER: Duration = Duration::from_millis(50);
/// More changed objects than this at once are told as one change of anything.
const MANY: usize = 1000;
/// Bytes of the system's messages that are read at once.
const BUFFER: usize = 64 << 10;

/// A folder that is watched: where it is, and the keys of what is in it.
type Folder = (PathBuf, Prefix);

struct Watch {
    place: Place,
    system: Arc<AsyncFd<OwnedFd>>,
    folders: HashMap<i32, Folder>,
    ready: VecDeque<Change>,
}

/// Begins.
pub(super) async fn begin(place: Place) -> io::Result<Changes> {
    let system = inotify::init(CreateFlags::NONBLOCK | CreateFlags::CLOEXEC)?;
    #[allow(
        deprecated,
        reason = "what replaces it is unsafe; an owned descriptor that nobody else has is what it wants"
    )]
    let system = Arc::new(AsyncFd::new(system)?);
    let root = (place.folder(), Prefix::default());
    let folders = add(place.clone(), Arc::clone(&system), vec![root]).await?.into_iter().collect();
    let watch = Watch { place, system, folders, ready: VecDeque::new() };
    Ok(Box::pin(futures_util::stream::unfold(watch, async |mut watch| {
        while watch.ready.is_empty() {
            watch.gather().await.ok()?;
        }
        watch.ready.pop_front().map(|change| (change, watch))
    })))
}

/// Watches folders and everything below them. One that can't be read is left out, as listings do.
async fn add(place: Place, system: Arc<AsyncFd<OwnedFd>>, folders: Vec<Folder>) -> io::Result<Vec<(i32, Folder)>> {
    let work = move || {
        let (mut rest, mut added) = (folders, Vec::new());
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
            match inotify::add_watch(system.get_ref().as_fd(), &path, flags) {
                Ok(number) => added.push((number, (path.clone(), prefix.clone()))),
                // Too many are watched: then none had better be.
                Err(error @ (rustix::io::Errno::NOSPC | rustix::io::Errno::NOMEM)) => return Err(error.into()),
                Err(_) => continue,
            }
            for entry in fs::read_dir(&path).into_iter().flatten().flatten() {
                if entry.file_type().is_ok_and(|kind| kind.is_dir())
                    && is_covered(&place, (&path, &prefix), &entry.file_name())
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
fn is_covered(place: &Place, (folder, keys): (&Path, &Prefix), name: &OsStr) -> bool {
    let start = below(keys, name).unwrap_or_else(|| keys.clone()).name_of();
    let is_cut = matches!(keys.name(name), Some(Name::Cut(_)));
    !place.is_state(&folder.join(name))
        && (is_cut || start.starts_with(&place.prefix) || place.prefix.starts_with(&start))
}

/// The keys below a folder of this name.
fn below(prefix: &Prefix, name: &OsStr) -> Option<Prefix> {
    Some(match prefix.name(name)? {
        Name::Whole(key) => Prefix::below(&key),
        Name::Cut(cut) => cut,
    })
}

/// What the system says: which folder, what, and the name in it.
type Told = (i32, ReadFlags, Vec<u8>);

fn read(system: &OwnedFd) -> io::Result<Vec<Told>> {
    let mut buffer = vec![MaybeUninit::uninit(); BUFFER];
    let (mut reader, mut told) = (Reader::new(system, &mut buffer), Vec::new());
    loop {
        match reader.next() {
            Ok(event) => {
                let name = event.file_name().map(|name| name.to_bytes().to_vec()).unwrap_or_default();
                told.push((event.wd(), event.events(), name));
            }
            Err(error) if told.is_empty() => return Err(error.into()),
            Err(_) => return Ok(told),
        }
        if reader.is_buffer_empty() {
            return Ok(told);
        }
    }
}

impl Watch {
    /// Waits for changes, and for those that come with them.
    async fn gather(&mut self) -> io::Result<()> {
        if self.folders.is_empty() {
            return Err(io::Error::other("the bucket directory no longer exists"));
        }
        let system = Arc::clone(&self.system);
        system.readable().await?.retain_ready();
        tokio::time::sleep(GATHER).await;
        let (mut keys, mut new, mut any) = (BTreeSet::new(), Vec::new(), false);
        loop {
            let mut ready = system.readable().await?;
            let told = match ready.try_io(|system| read(system.get_ref())) {
                Ok(told) => told?,
                Err(_) => break,
            };
            for (folder, what, name) in told {
                any |= self.hear(folder, what, &name, &mut keys, &mut new);
            }
            if keys.len() > MANY {
                any = true;
                break;
            }
        }
        if !new.is_empty() {
            let added = add(self.place.clone(), Arc::clone(&self.system), new).await?;
            self.folders.extend(added);
            // What is in them may have been there before they were watched.
            any = true;
        }
        if keys.len() <= MANY {
            self.ready.extend(keys.into_iter().map(Change::Object));
        }
        self.ready.extend(any.then_some(Change::Any));
        Ok(())
    }

    /// Takes one thing that the system says. Returns whether a listing must tell the rest.
    fn hear(
        &mut self,
        folder: i32,
        what: ReadFlags,
        name: &[u8],
        keys: &mut BTreeSet<ObjectKey>,
        new: &mut Vec<Folder>,
    ) -> bool {
        if what.intersects(ReadFlags::IGNORED) {
            return self.folders.remove(&folder).is_some();
        }
        let Some((path, prefix)) = self.folders.get(&folder) else { return what.intersects(ReadFlags::QUEUE_OVERFLOW) };
        if what.intersects(ReadFlags::MOVE_SELF) {
            // Another folder may take the bucket's place. One further down is told of by the folder that it is in.
            if *path == self.place.folder() {
                self.folders.clear();
            }
            return true;
        }
        let name = Path::new(OsStr::from_bytes(name));
        if !name.as_os_str().is_empty() && !is_covered(&self.place, (path, prefix), name.as_os_str()) {
            return false;
        }
        let appeared = what.intersects(ReadFlags::CREATE | ReadFlags::MOVED_TO);
        if what.intersects(ReadFlags::ISDIR) {
            if appeared {
                new.extend(below(prefix, name.as_os_str()).map(|below| (path.join(name), below)));
            }
            return !what.intersects(ReadFlags::ATTRIB);
        }
        if !appeared && !what.intersects(ReadFlags::CLOSE_WRITE | ReadFlags::ATTRIB) {
            return true;
        }
        let key = match prefix.name(name.as_os_str()) {
            Some(Name::Whole(key)) => ObjectKey::new(key).ok(),
            _ => None,
        };
        match key.filter(|key| self.place.object(key) == path.join(name)) {
            Some(key) => {
                if key.as_str().starts_with(&self.place.prefix) {
                    keys.insert(key);
                }
                false
            }
            // It is no object, and a listing names it.
            None => true,
        }
    }
}
