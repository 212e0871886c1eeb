//! Memory for a check process that must allocate, as TLS does.
//!
//! The supervisor's heap is not mapped in its children (see `proffer_launcher::heap`). After [`enter`], such a child
//! allocates from a mapping of its own instead, and never frees.

use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicPtr, AtomicUsize, Ordering::Relaxed};

/// A TLS handshake takes less than a tenth of it. Only pages that are touched count as the task's memory.
const BYTES: usize = 8 << 20;

/// Null in the supervisor itself.
static START: AtomicPtr<u8> = AtomicPtr::new(std::ptr::null_mut());
static USED: AtomicUsize = AtomicUsize::new(0);

/// The global allocator of `proffer-executor`: the system's, except in a check process.
pub struct Allocator;

/// Switches this process, which must have one thread, to scratch memory. Returns whether there is any.
pub(crate) fn enter() -> bool {
    let (protection, flags) = (libc::PROT_READ | libc::PROT_WRITE, libc::MAP_PRIVATE | libc::MAP_ANONYMOUS);
    // SAFETY: a new mapping, wherever the kernel likes.
    let start = unsafe { libc::mmap(std::ptr::null_mut(), BYTES, protection, flags, -1, 0) };
    if start != libc::MAP_FAILED {
        START.store(start.cast(), Relaxed);
    }
    start != libc::MAP_FAILED
}

fn is_entered() -> bool {
    !START.load(Relaxed).is_null()
}

fn take(layout: Layout) -> *mut u8 {
    let start = START.load(Relaxed);
    let offset = (start.addr() + USED.load(Relaxed)).next_multiple_of(layout.align()) - start.addr();
    match offset.checked_add(layout.size()).filter(|end| *end <= BYTES) {
        Some(end) => {
            USED.store(end, Relaxed);
            start.wrapping_add(offset)
        }
        None => std::ptr::null_mut(),
    }
}

// SAFETY: before `enter` every call goes to the system's allocator. After it, each block is a new, aligned and zeroed part of
// the mapping, and nothing is given back to either.
unsafe impl GlobalAlloc for Allocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise.
        if is_entered() { take(layout) } else { unsafe { System.alloc(layout) } }
    }

    unsafe fn alloc_zeroed(&self, layout: Layout) -> *mut u8 {
        // SAFETY: the caller's promise.
        if is_entered() { take(layout) } else { unsafe { System.alloc_zeroed(layout) } }
    }

    unsafe fn dealloc(&self, block: *mut u8, layout: Layout) {
        if !is_entered() {
            // SAFETY: the caller's promise.
            unsafe { System.dealloc(block, layout) }
        }
    }

    unsafe fn realloc(&self, block: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        if !is_entered() {
            // SAFETY: the caller's promise.
            return unsafe { System.realloc(block, layout, size) };
        }
        let moved = Layout::from_size_align(size, layout.align()).map_or(std::ptr::null_mut(), take);
        if !moved.is_null() {
            // SAFETY: both blocks have at least this length, and the new one overlaps nothing.
            unsafe { std::ptr::copy_nonoverlapping(block, moved, layout.size().min(size)) };
        }
        moved
    }
}
