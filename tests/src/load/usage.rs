//! What a process has used, according to `/proc`.

/// The unit of CPU times in `/proc`, on every architecture that Linux still supports.
const USER_HZ: f64 = 100.0;

/// The CPU time and memory of a process.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// User and system time of all threads.
    pub cpu_s: f64,
    /// Resident memory.
    pub rss_kib: u64,
    /// The highest resident memory so far.
    pub peak_kib: u64,
}

impl Usage {
    /// All zero if the process is gone.
    pub fn of(pid: i32) -> Self {
        let read = |file: &str| std::fs::read_to_string(format!("/proc/{pid}/{file}")).unwrap_or_default();
        let (stat, status) = (read("stat"), read("status"));
        let fields = stat.rsplit_once(')').map_or("", |(_, rest)| rest).split_whitespace();
        let ticks: u64 = fields.skip(11).take(2).filter_map(|field| field.parse::<u64>().ok()).sum();
        let kib = |key: &str| {
            let line = status.lines().find_map(|line| line.strip_prefix(key));
            line.and_then(|line| line.split_whitespace().next()?.parse().ok()).unwrap_or(0)
        };
        let cpu_s = ticks as f64 / USER_HZ;
        Self { cpu_s, rss_kib: kib("VmRSS:"), peak_kib: kib("VmHWM:") }
    }
}
