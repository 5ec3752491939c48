//! Limits the arenas of glibc's allocator.
//!
//! glibc gives each thread its own arena, up to eight per core, and does not reuse one arena's free memory in another. Tasks move
//! between threads, so every arena would grow to the size of their caches and buffers.

/// Allows at most `max` arenas, unless `MALLOC_ARENA_MAX` is set. Call it before starting a thread.
pub fn limit_arenas(max: u8) {
    if std::env::var_os("MALLOC_ARENA_MAX").is_none() {
        set_arena_max(max);
    }
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
#[expect(unsafe_code, reason = "no library wraps mallopt")]
fn set_arena_max(max: u8) {
    // SAFETY: mallopt takes two integers, and sets the parameter under the allocator's lock.
    unsafe { nix::libc::mallopt(nix::libc::M_ARENA_MAX, max.into()) };
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn set_arena_max(_: u8) {}
