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

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]
mod tests {
    use std::collections::BTreeSet;
    use std::sync::Barrier;

    const THREADS: usize = 8;
    /// The size and alignment of an arena's heap.
    const HEAP_SIZE: usize = 64 << 20;

    /// The limit applies to the whole process; nextest gives each test its own.
    #[test]
    fn threads_share_the_arenas() {
        super::limit_arenas(1);
        // A thread that ends leaves its arena to the next.
        let all_allocated = Barrier::new(THREADS);
        let heap_of_thread = || {
            let block = std::hint::black_box(vec![1_u8; 4096]);
            all_allocated.wait();
            block.as_ptr().addr() / HEAP_SIZE
        };
        let heaps: BTreeSet<usize> = std::thread::scope(|scope| {
            let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(heap_of_thread)).collect();
            threads.into_iter().filter_map(|thread| thread.join().ok()).collect()
        });
        // The test's own thread already had an arena, and the main heap is not aligned.
        assert!((1..=3).contains(&heaps.len()), "{THREADS} threads allocated in {} heaps", heaps.len());
    }
}
