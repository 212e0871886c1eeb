//! What a process knows stays in it.

/// Keeps this process's memory from other processes of its user, and out of core files: it has keys and tokens. A program
/// that it executes is as readable as any other.
pub fn keep_memory_private() {
    // Fails only for a number that is neither 0 nor 1 (prctl(2)).
    #[cfg(target_os = "linux")]
    let _ = nix::sys::prctl::set_dumpable(false);
    // macOS lets only authorized debuggers read another process.
    #[cfg(not(target_os = "linux"))]
    let _ = nix::sys::resource::setrlimit(nix::sys::resource::Resource::RLIMIT_CORE, 0, 0);
}
