//! Tells whether any process has a file open for writing, also one in another container.

use std::path::Path;

/// `None` if the system does not tell: the file belongs to another user, or is on a network file system.
#[cfg(target_os = "linux")]
#[expect(unsafe_code, reason = "no library wraps file leases")]
pub fn is_open_for_writing(path: &Path) -> Option<bool> {
    use std::os::fd::AsRawFd;
    use std::os::unix::fs::OpenOptionsExt;

    use nix::libc::{EAGAIN, F_RDLCK, F_SETLEASE, O_NOFOLLOW, O_NONBLOCK, SIGURG, fcntl};

    const F_SETSIG: i32 = 10;
    let file = std::fs::File::options().read(true).custom_flags(O_NOFOLLOW | O_NONBLOCK).open(path).ok()?;
    // The kernel refuses a read lease while there is a writer, and closing the file releases it. A writer that opens the
    // file in between causes a signal. SIGURG is ignored, whereas the default would end this process.
    // SAFETY: both commands take an integer, and the descriptor is open.
    let is_leased =
        unsafe { fcntl(file.as_raw_fd(), F_SETSIG, SIGURG) == 0 && fcntl(file.as_raw_fd(), F_SETLEASE, F_RDLCK) == 0 };
    if is_leased {
        Some(false)
    } else {
        (std::io::Error::last_os_error().raw_os_error() == Some(EAGAIN)).then_some(true)
    }
}

/// `None`, because only Linux tells.
#[cfg(not(target_os = "linux"))]
pub fn is_open_for_writing(_: &Path) -> Option<bool> {
    None
}
