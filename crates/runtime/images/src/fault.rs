//! Steps at which tests end the process, as a crash would. In the product they are nothing.

#[cfg(not(test))]
#[inline]
pub(crate) fn step(_name: &str) {}

#[cfg(test)]
pub(crate) use tests::{DOWNLOAD_STEPS, STEPS, VARIABLE, step};

#[cfg(test)]
mod tests {
    use std::sync::LazyLock;
    use std::sync::atomic::{AtomicU64, Ordering};

    /// The step that is the process's last, and how often it is passed before: `piece 2`.
    pub(crate) const VARIABLE: &str = "PROFFER_IMAGES_LAST_STEP";
    /// Those of a store.
    pub(crate) const STEPS: [&str; 12] = [
        "held",
        "part opened",
        "piece",
        "entry",
        "layer ready",
        "layer renamed",
        "image written",
        "image renamed",
        "sync",
        "layer durable",
        "image removed",
        "layer removed",
    ];

    /// Those of downloads for tasks, and whether the step is one of a download process.
    pub(crate) const DOWNLOAD_STEPS: [(&str, bool); 6] = [
        ("boot noted", false),
        ("part opened", true),
        ("piece", true),
        ("file verified", false),
        ("placing", true),
        ("placed", false),
    ];

    static LAST: LazyLock<Option<(String, u64)>> = LazyLock::new(|| {
        let text = std::env::var(VARIABLE).ok()?;
        let (name, times) = text.rsplit_once(' ').expect("a name and a number");
        Some((name.to_owned(), times.parse().expect("a number")))
    });
    static PASSED: AtomicU64 = AtomicU64::new(0);

    pub(crate) fn step(name: &str) {
        let is_known = STEPS.contains(&name) || DOWNLOAD_STEPS.iter().any(|(known, _)| *known == name);
        assert!(is_known, "{name} is not in the list of steps");
        let Some((last, times)) = &*LAST else { return };
        if last == name && PASSED.fetch_add(1, Ordering::SeqCst) == *times {
            let own = rustix::process::getpid();
            if rustix::process::kill_process(own, rustix::process::Signal::KILL).is_ok() {
                std::thread::park();
            }
            // A download process may end nobody, and itself only like this.
            std::process::exit(137);
        }
    }
}
