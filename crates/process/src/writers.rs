//! Tells whether any process has a file open for writing, also one in another container.

use std::io;
use std::path::Path;

#[cfg(target_os = "linux")]
mod exports;

/// Why it is unknown whether a file is open.
#[derive(Debug)]
pub enum Unchecked {
    /// The system cannot tell, as on a network file system or its server.
    Unsupported,
    /// The file belongs to another user, and this process lacks `CAP_LEASE`.
    Denied,
    Failed(io::Error),
}

/// A missing file is not open. Blocks.
#[cfg(target_os = "linux")]
pub fn is_open_for_writing(path: &Path) -> Result<bool, Unchecked> {
    match leases::is_open_for_writing(path)? {
        false if exports::is_writable_over_nfs(path) => Err(Unchecked::Unsupported),
        is_open => Ok(is_open),
    }
}

/// Only Linux tells.
#[cfg(not(target_os = "linux"))]
pub fn is_open_for_writing(_: &Path) -> Result<bool, Unchecked> {
    Err(Unchecked::Unsupported)
}

/// The kernel refuses a read lease while there is a writer.
#[cfg(target_os = "linux")]
mod leases {
    use std::collections::BTreeMap;
    use std::fs::File;
    use std::io;
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
    use std::path::Path;

    use nix::libc::{
        EACCES, EAGAIN, EINVAL, ENOSYS, EOPNOTSUPP, EPERM, F_RDLCK, F_SETLEASE, F_WRLCK, O_NOFOLLOW, O_NONBLOCK,
        O_TMPFILE, SIGURG, fcntl,
    };
    use parking_lot::Mutex;

    use super::Unchecked;

    const F_SETSIG: i32 = 10;
    /// The magic numbers of NFS, CIFS and SMB2.
    const DELEGATING: [i128; 3] = [0x6969, 0xff53_4d42, 0xfe53_4d42];
    const FUSE: i128 = 0x6573_5546;

    enum FileSystem {
        Local,
        /// It grants a lease only while the server has delegated the file, so a refusal proves nothing.
        Delegating,
        /// A FUSE mount without a block device. A lease does not see the writers behind it.
        Proxied,
    }

    pub fn is_open_for_writing(path: &Path) -> Result<bool, Unchecked> {
        let file = match File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path) {
            Ok(file) => file,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(false),
            // A file server holds a write lease for its client.
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(true),
            Err(error) => return Err(Unchecked::Failed(error)),
        };
        let device = file.metadata().map_err(Unchecked::Failed)?.dev();
        let file_system = file_system(&file, device).map_err(Unchecked::Failed)?;
        match (file_system, take_lease(&file, F_RDLCK)) {
            (FileSystem::Local | FileSystem::Delegating, Ok(())) => Ok(false),
            (FileSystem::Proxied, Ok(())) | (FileSystem::Delegating, Err(_)) => Err(Unchecked::Unsupported),
            (_, Err(error)) => match error.raw_os_error() {
                Some(EAGAIN) if !refuses_all_leases(path, device) => Ok(true),
                Some(EAGAIN | EINVAL | ENOSYS | EOPNOTSUPP) => Err(Unchecked::Unsupported),
                Some(EACCES | EPERM) => Err(Unchecked::Denied),
                _ => Err(Unchecked::Failed(error)),
            },
        }
    }

    fn file_system(file: &File, device: u64) -> io::Result<FileSystem> {
        Ok(match i128::from(rustix::fs::fstatfs(file)?.f_type) & 0xffff_ffff {
            magic if DELEGATING.contains(&magic) => FileSystem::Delegating,
            FUSE if rustix::fs::major(device) == 0 => FileSystem::Proxied,
            _ => FileSystem::Local,
        })
    }

    /// Tries a file without a name, which no other process can have open. Each device is tried once.
    fn refuses_all_leases(beside: &Path, device: u64) -> bool {
        static DEVICES: Mutex<BTreeMap<u64, bool>> = Mutex::new(BTreeMap::new());
        if let Some(refuses) = DEVICES.lock().get(&device) {
            return *refuses;
        }
        let create = |folder| File::options().read(true).write(true).custom_flags(O_TMPFILE).open(folder).ok();
        let Some(probe) = beside.parent().and_then(create) else { return false };
        let refuses = take_lease(&probe, F_WRLCK).is_err_and(|error| error.raw_os_error() == Some(EAGAIN));
        DEVICES.lock().insert(device, refuses);
        refuses
    }

    /// Closing the file releases the lease. A writer that opens the file in between causes a signal. SIGURG is ignored,
    /// whereas the default would end this process.
    #[expect(unsafe_code, reason = "no library wraps file leases")]
    fn take_lease(file: &File, kind: i32) -> io::Result<()> {
        // SAFETY: both commands take an integer, and the descriptor is open.
        let is_leased =
            unsafe { fcntl(file.as_raw_fd(), F_SETSIG, SIGURG) == 0 && fcntl(file.as_raw_fd(), F_SETLEASE, kind) == 0 };
        if is_leased { Ok(()) } else { Err(io::Error::last_os_error()) }
    }
}
