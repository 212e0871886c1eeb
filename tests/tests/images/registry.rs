//! A registry on the loopback address, with images that tests make.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};

use serde_json::{Value, json};
use sha2::{Digest, Sha256};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;

const MANIFEST: &str = "application/vnd.oci.image.manifest.v1+json";
const PASSWD: &str = "root:x:0:0:root:/root:/bin/sh\nweb:x:1000:1000::/srv:/bin/sh\n";
const GROUP: &str = "root:x:0:\nvideo:x:44:web\nweb:x:1000:\n";

/// A file that is served beside the images, as `files/tool`.
pub(crate) const TOOL: &str = "#!/bin/sh\necho a tool\n";

/// An image as a test wants it.
pub(crate) struct Parts {
    pub(crate) name: String,
    pub(crate) layers: Vec<Vec<u8>>,
    /// What its configuration says of the process.
    pub(crate) process: Value,
    pub(crate) processor: &'static str,
    /// Another configuration is sent than the manifest names.
    pub(crate) lies: bool,
}

impl Parts {
    /// An image for this machine.
    pub(crate) fn new(name: impl Into<String>, layers: Vec<Vec<u8>>, process: Value) -> Self {
        Self { name: name.into(), layers, process, processor: processor(), lies: false }
    }
}

/// What is served, by its path.
type Served = BTreeMap<String, (&'static str, Vec<u8>)>;

pub(crate) struct Registry {
    address: String,
    state: Arc<State>,
}

#[derive(Default)]
struct State {
    served: std::sync::Mutex<Served>,
    /// Whether requests need the user `a` with the password `b`.
    private: AtomicBool,
    /// The answer to whoever asks for a layer.
    held: AtomicBool,
    asked: AtomicBool,
    released: Notify,
    blobs: AtomicUsize,
    /// How often it was asked what a tag means.
    tags: AtomicUsize,
    files: AtomicUsize,
}

impl Registry {
    /// Serves images of `busybox` until the test ends.
    pub(crate) async fn start(busybox: &Path) -> Self {
        Self::serving(&images(busybox)).await
    }

    /// Serves these images until the test ends.
    pub(crate) async fn serving(images: &[Parts]) -> Self {
        let mut served = Served::new();
        images.iter().for_each(|image| serve(image, &mut served));
        served.insert("/files/tool".to_owned(), ("file", TOOL.into()));
        let state = Arc::new(State { served: served.into(), ..State::default() });
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port of the loopback");
        let address = listener.local_addr().expect("it is bound").to_string();
        let serving = state.clone();
        tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                tokio::spawn(answer(stream, serving.clone()));
            }
        });
        Self { address, state }
    }

    /// Moves the tag `1` of an image's name. The earlier one stays available by its digest.
    pub(crate) fn push(&self, image: &Parts) {
        serve(image, &mut self.state.served.lock().unwrap());
    }

    pub(crate) fn image(&self, name: &str) -> String {
        format!("{}/{name}", self.address)
    }

    /// Requires the user `a` with the password `b` from now on. Returns the contents of a credentials file with them.
    pub(crate) fn make_private(&self) -> String {
        self.state.private.store(true, Ordering::SeqCst);
        json!({ "auths": { &self.address: { "auth": "YTpi" } } }).to_string()
    }

    /// Lets whoever asks for a layer wait.
    pub(crate) fn hold(&self, held: bool) {
        self.state.asked.store(false, Ordering::SeqCst);
        self.state.held.store(held, Ordering::SeqCst);
        self.state.released.notify_waiters();
    }

    /// Whether somebody waits for a layer.
    pub(crate) fn is_asked(&self) -> bool {
        self.state.asked.load(Ordering::SeqCst)
    }

    pub(crate) fn tags_asked(&self) -> usize {
        self.state.tags.load(Ordering::SeqCst)
    }

    /// How often the file was had.
    pub(crate) fn files_served(&self) -> usize {
        self.state.files.load(Ordering::SeqCst)
    }

    pub(crate) fn blobs_served(&self) -> usize {
        self.state.blobs.load(Ordering::SeqCst)
    }
}

async fn answer(mut stream: TcpStream, state: Arc<State>) {
    let mut request = Vec::new();
    while !request.ends_with(b"\r\n\r\n") {
        match stream.read_u8().await {
            Ok(byte) => request.push(byte),
            Err(_) => return,
        }
    }
    let request = String::from_utf8_lossy(&request).into_owned();
    let mut words = request.split(' ');
    let (method, path) = (words.next().unwrap_or_default(), words.next().unwrap_or_default());
    if state.private.load(Ordering::SeqCst) && !request.contains(": Basic YTpi\r\n") {
        let head =
            "HTTP/1.1 401 Unauthorized\r\nwww-authenticate: Basic realm=\"r\"\r\ncontent-length: 0\r\n\r\n";
        let _ = stream.write_all(head.as_bytes()).await;
        return;
    }
    let found = state.served.lock().unwrap().get(path).cloned();
    let found = found.as_ref();
    if path.contains("/blobs/") && found.is_some_and(|(kind, _)| *kind == "layer") {
        loop {
            let mut released = std::pin::pin!(state.released.notified());
            // Before looking: it may be released in between.
            released.as_mut().enable();
            if !state.held.load(Ordering::SeqCst) {
                break;
            }
            state.asked.store(true, Ordering::SeqCst);
            released.await;
        }
    }
    if path == "/files/tool" && method == "GET" {
        state.files.fetch_add(1, Ordering::SeqCst);
    }
    if path.ends_with("/manifests/1") && method == "HEAD" {
        state.tags.fetch_add(1, Ordering::SeqCst);
    }
    if path.contains("/blobs/") {
        state.blobs.fetch_add(1, Ordering::SeqCst);
    }
    let (status, kind, body) = match found {
        Some((MANIFEST, body)) => ("200 OK", MANIFEST, body.as_slice()),
        Some((_, body)) => ("200 OK", "application/octet-stream", body.as_slice()),
        None => ("404 Not Found", "application/json", &b"{}"[..]),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\ncontent-type: {kind}\r\ncontent-length: {}\r\nconnection: close\r\n\r\n",
        body.len()
    );
    let _ = stream.write_all(head.as_bytes()).await;
    if method != "HEAD" {
        let _ = stream.write_all(body).await;
    }
    let _ = stream.shutdown().await;
}

pub(crate) fn digest(bytes: &[u8]) -> String {
    let hex: String = Sha256::digest(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    format!("sha256:{hex}")
}

fn images(busybox: &Path) -> Vec<Parts> {
    let layer = layer(busybox);
    // Another layer, which no other image has brought along.
    let other = [layer.clone(), vec![0; 1024]].concat();
    let process = json!({
        "User": "web",
        "WorkingDir": "/srv",
        "Env": ["PATH=/bin", "FROM=image"],
        "Entrypoint": ["/bin/sh", "-c"],
        "Cmd": ["echo $(id) $FROM $(pwd)"],
    });
    let of = |name: &str, layer: &Vec<u8>| Parts::new(name, vec![layer.clone()], process.clone());
    vec![
        of("box", &layer),
        of("other", &other),
        Parts { processor: "s390x", ..of("foreign", &layer) },
        Parts { lies: true, ..of("lies", &layer) },
    ]
}

/// Serves an image as `lib/NAME:1`.
fn serve(image: &Parts, served: &mut Served) {
    let config = json!({
        "architecture": image.processor,
        "os": "linux",
        "config": image.process,
        "rootfs": { "type": "layers", "diff_ids": image.layers.iter().map(|layer| digest(layer)).collect::<Vec<_>>() },
    });
    let config = config.to_string().into_bytes();
    let named = |kind: &str, bytes: &[u8]| -> Value {
        json!({ "mediaType": format!("application/vnd.oci.image.{kind}"), "size": bytes.len(), "digest": digest(bytes) })
    };
    let manifest = json!({
        "schemaVersion": 2,
        "mediaType": MANIFEST,
        "config": named("config.v1+json", &config),
        "layers": image.layers.iter().map(|layer| named("layer.v1.tar", layer)).collect::<Vec<_>>(),
    });
    let manifest = manifest.to_string().into_bytes();
    let at = format!("/v2/lib/{}", image.name);
    let mut sent = config.clone();
    if image.lies {
        let last = sent.len() - 1;
        sent[last] = b' ';
    }
    served.insert(format!("{at}/blobs/{}", digest(&config)), ("config", sent));
    for layer in &image.layers {
        served.insert(format!("{at}/blobs/{}", digest(layer)), ("layer", layer.clone()));
    }
    for by in ["1".to_owned(), digest(&manifest)] {
        served.insert(format!("{at}/manifests/{by}"), (MANIFEST, manifest.clone()));
    }
}

/// As images name the processor of this machine.
fn processor() -> &'static str {
    match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    }
}

/// A layer with a shell, a few programs and a page.
pub(crate) fn layer(busybox: &Path) -> Vec<u8> {
    let dir = tempfile::Builder::new().prefix("proffer-image").tempdir().expect("a directory");
    let path = |name: &str| dir.path().join(name);
    for name in ["bin", "etc", "srv"] {
        std::fs::create_dir(path(name)).expect("a directory of ours");
    }
    std::fs::copy(busybox, path("bin/busybox")).expect("copied");
    for name in [
        "sh", "cat", "echo", "exec", "grep", "head", "httpd", "id", "ls", "mkdir", "pwd", "sleep", "touch",
        "true", "wc",
    ] {
        std::os::unix::fs::symlink("busybox", path("bin").join(name)).expect("a link of ours");
    }
    for (name, text) in [("etc/passwd", PASSWD), ("etc/group", GROUP), ("srv/index.html", "hello\n")] {
        std::fs::write(path(name), text).expect("a file of ours");
    }
    let mut tar = Command::new("tar");
    tar.args(["--create", "--owner=0", "--group=0", "--sort=name", "--directory"]).arg(dir.path()).arg(".");
    let made = tar.output().expect("tar");
    assert!(made.status.success(), "{made:?}");
    made.stdout
}
