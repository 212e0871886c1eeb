//! The operator's command that reports the health and the model of each device.

use std::fs;
use std::io::{self, Write};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use tokio::io::AsyncReadExt;
use tokio::process::{Child, Command};
use tokio::sync::mpsc;
use tokio::time::{sleep, timeout};

const PERIOD: Duration = Duration::from_secs(30);
const TIME_LIMIT: Duration = Duration::from_secs(10);
const OUTPUT_BYTES_MAX: u64 = 1 << 20;

/// What the check printed about one device.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Report {
    /// One of its names in the CDI spec, optionally after `KIND=`.
    pub(super) name: String,
    pub(super) healthy: bool,
    pub(super) model: Option<String>,
    pub(super) memory_bytes: Option<u64>,
    pub(super) pci: Option<String>,
}

/// The reports, or why there are none.
pub(super) type Checked = Result<Vec<Report>, String>;

/// Runs the check now and periodically, as long as somebody takes the results.
pub(super) async fn repeat(command: String, results: mpsc::Sender<Checked>) {
    let mut killed = None;
    while results.send(run(&command, TIME_LIMIT, &mut killed).await).await.is_ok() {
        sleep(PERIOD).await;
    }
}

/// Runs the check once. `killed` is the last one that had to be killed: a process that waits for a broken driver survives
/// SIGKILL, and such processes must not pile up.
pub(super) async fn run(command: &str, limit: Duration, killed: &mut Option<Child>) -> Checked {
    if killed.as_mut().is_some_and(|child| matches!(child.try_wait(), Ok(None))) {
        return Err("its previous run was killed, but has not exited".into());
    }
    let mut shell = Command::new("/bin/sh");
    shell
        .args(["-c", command])
        .stdin(Stdio::null())
        .stdout(Stdio::piped())
        .process_group(0)
        .kill_on_drop(true);
    let mut child = shell.spawn().map_err(|error| format!("cannot start /bin/sh: {error}"))?;
    let ended = timeout(limit, output(&mut child)).await;
    let output = ended.unwrap_or_else(|_| Err(format!("it did not finish within {} s", limit.as_secs())));
    // It has an id until it is reaped, and so long no other group can get that id.
    if let Some(group) = child.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        let _ = kill_process_group(group, Signal::KILL);
        *killed = Some(child);
    }
    parse(&output?)
}

async fn output(child: &mut Child) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let mut stdout = child.stdout.take().expect("it is piped").take(OUTPUT_BYTES_MAX + 1);
    stdout.read_to_end(&mut bytes).await.map_err(|error| error.to_string())?;
    if bytes.len() as u64 > OUTPUT_BYTES_MAX {
        return Err("it printed more than 1 MiB".into());
    }
    let status = child.wait().await.map_err(|error| error.to_string())?;
    if status.success() { Ok(bytes) } else { Err(format!("it ended with {status}")) }
}

/// The reports that [`save`] wrote; none if the file is missing or damaged.
pub(super) fn load(path: &Path) -> Vec<Report> {
    fs::read(path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
}

/// Keeps reports for the next agent process, because a broken device may well make its first check hang.
pub(super) fn save(path: &Path, reports: &[Report]) -> io::Result<()> {
    let new = path.with_extension("new");
    let mut file = fs::File::create(&new)?;
    file.write_all(&serde_json::to_vec(reports)?)?;
    file.sync_all()?;
    fs::rename(new, path)
}

pub(super) fn parse(output: &[u8]) -> Checked {
    let reports = serde_json::Deserializer::from_slice(output).into_iter::<Report>();
    match reports.collect::<Result<Vec<_>, _>>() {
        Ok(reports) if reports.is_empty() => Err("it printed nothing".into()),
        Ok(reports) => Ok(reports),
        Err(error) => {
            Err(format!("it must print a JSON object with `name` and `healthy` for each device: {error}"))
        }
    }
}

/// The PCI switch and the NUMA node of the device at a PCI address. `devices` is sysfs's directory of PCI devices.
pub(super) fn groups(devices: &Path, address: &str) -> [Option<String>; 2] {
    // nvidia-smi prints capitals, and eight digits for the domain.
    let address = address.to_ascii_lowercase();
    let address = address.strip_prefix("0000").filter(|short| short.len() == 12).unwrap_or(&address);
    let Ok(dir) = fs::canonicalize(devices.join(address)) else { return [None, None] };
    // Above a device is a downstream port of its switch, and above that the switch's upstream port.
    let above =
        dir.ancestors().nth(2).and_then(Path::file_name).map(|name| name.to_string_lossy().into_owned());
    let node = fs::read_to_string(dir.join("numa_node")).ok().map(|text| text.trim().to_owned());
    [above.filter(|name| name.contains('.')), node.filter(|node| node != "-1")]
}
