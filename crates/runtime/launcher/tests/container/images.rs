//! Images that the tests make, of programs of this machine.

use std::fs;
use std::io::Read;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicUsize, Ordering};

use proffer_launcher::{Container, Error, RootFile, RootSpec, RootUpper, Roots, UserNamespace};

use crate::harness::*;

/// Everything that the scripts of the tests call.
const PROGRAMS: [&str; 26] = [
    "sh", "cat", "chmod", "chown", "chroot", "env", "find", "grep", "head", "id", "ln", "ls", "mkdir",
    "mount", "mv", "perl", "pwd", "readlink", "rm", "setpriv", "sleep", "stat", "touch", "true", "umount",
    "unshare",
];

/// The place of all layers and launches of a test, and the maker of roots over them.
pub(crate) struct Images {
    pub(crate) dir: Sandboxed,
    pub(crate) roots: Roots,
    /// A layer with programs and what they are linked with, laid out as in Debian's images.
    pub(crate) programs: PathBuf,
    launches: AtomicUsize,
}

impl Images {
    pub(crate) fn new(name: &str) -> Self {
        let dir = Sandboxed::new(&format!("images-{name}"), 0);
        for place in ["images", "launches"] {
            fs::create_dir(dir.dir.join(place)).expect("directory");
        }
        let roots = Roots::new(&dir.dir.join("images"), &dir.dir.join("launches")).expect("the maker");
        let programs = dir.dir.join("images/programs");
        install(&programs);
        Images { dir, roots, programs, launches: AtomicUsize::new(0) }
    }

    /// A new layer.
    pub(crate) fn layer(&self, name: &str) -> PathBuf {
        let layer = self.dir.dir.join("images").join(name);
        fs::create_dir(&layer).expect("layer");
        layer
    }

    /// A new directory of a launch.
    pub(crate) fn upper(&self) -> PathBuf {
        let number = self.launches.fetch_add(1, Ordering::Relaxed);
        let dir = self.dir.dir.join("launches").join(number.to_string());
        fs::create_dir(&dir).expect("directory of a launch");
        dir
    }

    /// What a container gets that writes to its root, of the programs and these layers over them.
    pub(crate) fn spec(&self, layers: &[&Path], user_namespace: Option<&UserNamespace>) -> RootSpec {
        let layers = std::iter::once(self.programs.as_path()).chain(layers.iter().copied());
        RootSpec {
            layers: layers.map(Path::to_owned).collect(),
            upper: Some(RootUpper::own(self.upper())),
            ids: user_namespace.map(UserNamespace::range),
            ..RootSpec::default()
        }
    }

    pub(crate) fn make(&self, spec: RootSpec) -> OwnedFd {
        self.roots.make(spec).expect("a root")
    }

    pub(crate) fn start(
        &self,
        argv: &[&str],
        spec: RootSpec,
        options: &Options<'_>,
    ) -> Result<(Container, fs::File), Error> {
        let root = self.roots.make(spec)?;
        start(argv, &Options { root: Some(root.as_fd()), ..*options })
    }

    pub(crate) fn run(&self, argv: &[&str], spec: RootSpec, options: &Options<'_>) -> Ran {
        let (container, mut read) = self.start(argv, spec, options).expect("started");
        let mut output = String::new();
        read.read_to_string(&mut output).expect("output");
        Ran { output, events: events(&container) }
    }
}

pub(crate) fn file(path: &str, text: &str) -> RootFile {
    RootFile { path: path.into(), bytes: text.into(), mode: 0o644, uid: 0, gid: 0 }
}

/// With the host's own users, and with those of a user namespace.
pub(crate) fn both(test: impl Fn(&str, Option<&UserNamespace>)) {
    let namespace = user_namespace();
    test("host", None);
    if namespace.is_some() {
        test("mapped", namespace.as_ref());
    }
}

fn install(layer: &Path) {
    for dir in ["usr/bin", "usr/lib", "usr/lib64", "etc", "var/lib", "run"] {
        fs::create_dir_all(layer.join(dir)).expect("directory");
    }
    for name in ["bin", "lib", "lib64"] {
        symlink(format!("usr/{name}"), layer.join(name)).expect("link");
    }
    symlink("/run", layer.join("var/run")).expect("link");
    let find = |name: &&str| {
        let places = ["/usr/bin", "/bin", "/usr/sbin", "/sbin"].map(|dir| Path::new(dir).join(name));
        places.into_iter().find(|path| path.is_file()).unwrap_or_else(|| panic!("this machine has no {name}"))
    };
    let programs = PROGRAMS.iter().map(find).collect::<Vec<_>>();
    let own = std::env::current_exe().expect("this program");
    let linked = Command::new("ldd").args(&programs).arg(&own).output().expect("ldd");
    let text = String::from_utf8_lossy(&linked.stdout).into_owned();
    let mut libraries = text
        .lines()
        .filter(|line| line.starts_with('\t'))
        .filter_map(|line| line.split_whitespace().find(|word| word.starts_with('/')))
        .collect::<Vec<_>>();
    libraries.sort_unstable();
    libraries.dedup();
    // The cache locates libraries outside the default directories, such as those of a newer compiler.
    libraries.push("/etc/ld.so.cache");
    // By other processes: see `copy_program`.
    let copied = Command::new("cp").arg("-Lt").arg(layer.join("usr/bin")).args(&programs).status();
    assert!(copied.expect("cp starts").success(), "programs");
    let copied = Command::new("cp").args(["-L", "--parents"]).args(&libraries).arg(layer).status();
    assert!(copied.expect("cp starts").success(), "libraries");
    fs::set_permissions(layer, fs::Permissions::from_mode(0o755)).expect("for all");
}
