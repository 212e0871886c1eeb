//! Open-loop load: requests are due at a fixed rate, and latency counts from that time, so a stall cannot hide.

use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::process::Command;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const TIMEOUT: Duration = Duration::from_secs(2);

/// Sends one request. It may keep a connection for the next one.
type Request = fn(SocketAddr, &mut Option<TcpStream>) -> io::Result<()>;

struct State {
    targets: Vec<SocketAddr>,
    interval: Duration,
    due: Instant,
    sent: usize,
    latencies_ms: Vec<f64>,
    failed: u64,
    is_realtime: bool,
    is_stopped: bool,
}

/// Client threads, which run until this is dropped.
pub(super) struct Traffic {
    state: Arc<Mutex<State>>,
    threads: Vec<JoinHandle<()>>,
}

impl Traffic {
    pub(super) fn start(request: Request, threads: usize) -> Self {
        let state = Arc::new(Mutex::new(State {
            targets: Vec::new(),
            interval: Duration::ZERO,
            due: Instant::now(),
            sent: 0,
            latencies_ms: Vec::new(),
            failed: 0,
            is_realtime: true,
            is_stopped: false,
        }));
        let spawn = |_| {
            let state = state.clone();
            thread::spawn(move || client(&state, request))
        };
        Self { threads: (0..threads).map(spawn).collect(), state }
    }

    /// Spreads requests evenly over the targets; none pause the load.
    pub(super) fn set(&self, targets: &[SocketAddr], per_second: f64) {
        let mut state = lock(&self.state);
        if state.targets.is_empty() {
            state.due = Instant::now();
        }
        (state.targets, state.interval) =
            (targets.to_vec(), Duration::from_secs_f64(1.0 / per_second.max(1.0)));
    }

    /// The latencies and the number of failed requests since the last call.
    pub(super) fn take(&self) -> (Vec<f64>, u64) {
        let mut state = lock(&self.state);
        (std::mem::take(&mut state.latencies_ms), std::mem::take(&mut state.failed))
    }

    /// Whether all threads got a real-time priority. Otherwise latencies include their own wait for a CPU.
    pub(super) fn is_realtime(&self) -> bool {
        lock(&self.state).is_realtime
    }
}

impl Drop for Traffic {
    fn drop(&mut self) {
        lock(&self.state).is_stopped = true;
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}

fn lock(state: &Mutex<State>) -> MutexGuard<'_, State> {
    state.lock().unwrap_or_else(PoisonError::into_inner)
}

fn client(shared: &Mutex<State>, request: Request) {
    // Real clients are on other machines, and do not wait for this one's CPUs.
    let chrt =
        Command::new("chrt").args(["--fifo", "--pid", "1", &nix::unistd::gettid().to_string()]).output();
    lock(shared).is_realtime &= chrt.is_ok_and(|output| output.status.success());
    let mut connection = None;
    loop {
        let mut state = lock(shared);
        if state.is_stopped {
            return;
        }
        if state.targets.is_empty() {
            drop(state);
            thread::sleep(Duration::from_millis(10));
            continue;
        }
        let (due, target) = (state.due, state.targets[state.sent % state.targets.len()]);
        (state.due, state.sent) = (due + state.interval, state.sent + 1);
        drop(state);
        thread::sleep(due.saturating_duration_since(Instant::now()));
        let result = request(target, &mut connection);
        let latency_ms = due.elapsed().as_secs_f64() * 1_000.0;
        match result {
            Ok(()) => lock(shared).latencies_ms.push(latency_ms),
            Err(_) => lock(shared).failed += 1,
        }
    }
}

fn connect(address: SocketAddr) -> io::Result<TcpStream> {
    let stream = TcpStream::connect_timeout(&address, TIMEOUT)?;
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(TIMEOUT))?;
    Ok(stream)
}

/// Fetches the compressed page over a new connection.
pub(super) fn http(address: SocketAddr, _: &mut Option<TcpStream>) -> io::Result<()> {
    let mut stream = connect(address)?;
    stream.write_all(b"GET /page.txt HTTP/1.0\r\nAccept-Encoding: gzip\r\n\r\n")?;
    let mut response = Vec::with_capacity(64 << 10);
    stream.read_to_end(&mut response)?;
    if response.starts_with(b"HTTP/1.1 200") {
        Ok(())
    } else {
        Err(io::Error::other("the status is not 200"))
    }
}

/// Sets a key in Redis.
pub(super) fn redis(address: SocketAddr, connection: &mut Option<TcpStream>) -> io::Result<()> {
    let mut stream = connection.take().map_or_else(|| connect(address), Ok)?;
    stream.write_all(b"SET key value\r\n")?;
    let mut response = [0; 5];
    stream.read_exact(&mut response)?;
    *connection = Some(stream);
    if response == *b"+OK\r\n" { Ok(()) } else { Err(io::Error::other("the response is not OK")) }
}

/// The nearest-rank percentile; 0 of an empty list.
pub(super) fn percentile(list: &mut [f64], percent: usize) -> f64 {
    list.sort_by(f64::total_cmp);
    list.get((list.len() * percent).div_ceil(100).saturating_sub(1)).copied().unwrap_or(0.0)
}
