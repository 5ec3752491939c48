//! The arena limit applies to a whole process, so its test has its own.

#![cfg(all(target_os = "linux", target_env = "gnu", target_pointer_width = "64"))]

use std::collections::BTreeSet;
use std::sync::Barrier;

const THREADS: usize = 8;
/// The size and alignment of an arena's heap.
const HEAP_SIZE: usize = 64 << 20;

#[test]
fn threads_share_the_arenas() {
    rhio_process::allocator::limit_arenas(1);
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
