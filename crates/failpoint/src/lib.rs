//! Places where tests kill or stall the process. Release builds have none.
//!
//! `RHIO_FAILPOINTS=name:3,other:1` kills the process, as `kill -9` would, when it passes `name` for the third time or
//! `other` for the first. `name:3:panic` panics there instead.

#![forbid(unsafe_code)]

/// A number that tests set through the environment: intervals that are too long for a test. Release builds have none.
#[cfg(debug_assertions)]
pub fn setting(name: &str) -> Option<u64> {
    std::env::var(name).ok()?.parse().ok()
}

/// A number that tests set: never in a release build.
#[cfg(not(debug_assertions))]
pub fn setting(_name: &str) -> Option<u64> {
    None
}

/// A number that a test changes while the process runs. The variable names the file that holds it.
#[cfg(debug_assertions)]
pub fn live_setting(name: &str) -> Option<i64> {
    std::fs::read_to_string(std::env::var_os(name)?).ok()?.parse().ok()
}

/// A number that a test changes: never in a release build.
#[cfg(not(debug_assertions))]
pub fn live_setting(_name: &str) -> Option<i64> {
    None
}

/// Blocks the thread, as a slow disk would, while the file that this variable names exists. Writes `stalled` into it, so
/// that a test can wait for that.
#[cfg(debug_assertions)]
pub fn stall(name: &str) {
    use std::io::Write;

    let Some(path) = std::env::var_os(name) else { return };
    let Ok(mut file) = std::fs::File::options().write(true).open(&path) else { return };
    let _ = file.write_all(b"stalled");
    while std::fs::exists(&path).unwrap_or(false) {
        std::thread::sleep(std::time::Duration::from_millis(10));
    }
}

/// Blocks when asked to: never in a release build.
#[cfg(not(debug_assertions))]
pub fn stall(_name: &str) {}

/// Dies here when asked to.
#[cfg(debug_assertions)]
pub fn hit(name: &str) {
    use std::collections::HashMap;
    use std::sync::OnceLock;

    use parking_lot::Mutex;

    /// Passes that are left, and whether the last one panics.
    static POINTS: OnceLock<Mutex<HashMap<String, (u64, bool)>>> = OnceLock::new();
    let points = POINTS.get_or_init(|| {
        let point = |text: &str| {
            let (name, count) = text.strip_suffix(":panic").unwrap_or(text).split_once(':')?;
            Some((name.to_owned(), (count.parse().ok()?, text.ends_with(":panic"))))
        };
        Mutex::new(std::env::var("RHIO_FAILPOINTS").unwrap_or_default().split(',').filter_map(point).collect())
    });
    let mut points = points.lock();
    let Some((left, panics)) = points.get_mut(name) else { return };
    *left = left.saturating_sub(1);
    if *left == 0 {
        assert!(!*panics, "fail point {name}");
        // No unwinding, no destructors, no flushing.
        std::process::abort();
    }
}

/// Dies here when asked to: never in a release build.
#[cfg(not(debug_assertions))]
pub fn hit(_name: &str) {}
