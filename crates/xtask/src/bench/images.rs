//! Small images for benches: a shell and its tools, and one more file in each.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::install::{self, Needed};
use crate::process::{self, Read};

const PROGRAMS: [Needed; 3] = [
    ("busybox", "busybox-static", "as what images have"),
    ("umoci", "umoci", "to make images"),
    ("nft", "nftables", "to count the rules that networks leave"),
];
const TOOL_LIMIT: Duration = Duration::from_secs(60);

/// The name of an image of [`make`] by its digest, under which a node finds it if it has it.
pub(super) fn pinned(name: &str) -> Result<String> {
    let parts = name.strip_prefix("oci:").and_then(|rest| rest.rsplit_once(':'));
    let (layout, tag) = parts.with_context(|| format!("{name} is no image of this bench"))?;
    let index = fs::read(Path::new(layout).join("index.json")).with_context(|| format!("read {layout}"))?;
    let index: Value = serde_json::from_slice(&index)?;
    let mut manifests = index["manifests"].as_array().into_iter().flatten();
    let has_tag = |manifest: &&Value| manifest["annotations"]["org.opencontainers.image.ref.name"] == tag;
    let digest = manifests.find(has_tag).and_then(|manifest| manifest["digest"].as_str());
    let digest = digest.with_context(|| format!("{layout} has no {tag}"))?;
    Ok(format!("registry.invalid/bench@{digest}"))
}

/// Makes `count` images in `dir`, and gives their names.
pub(super) fn make(dir: &Path, count: u32) -> Result<Vec<String>> {
    install::need(&PROGRAMS)?;
    let (root, layout) = (dir.join("root"), dir.join("layout"));
    fs::create_dir_all(root.join("bin")).with_context(|| format!("create {}", root.display()))?;
    let busybox = ["/bin/busybox", "/usr/bin/busybox"].into_iter().find(|path| Path::new(path).is_file());
    let program = root.join("bin/busybox");
    fs::copy(busybox.context("busybox lies neither in /bin nor in /usr/bin")?, &program)?;
    fs::set_permissions(&program, fs::Permissions::from_mode(0o755))?;
    for name in ["true", "sleep"] {
        symlink("busybox", root.join("bin").join(name))?;
    }
    let umoci = |args: &[&str]| {
        let mut command = Command::new("umoci");
        command.args(args);
        let (ended, text) = process::text(command, TOOL_LIMIT, Read::Both)?;
        ensure!(ended.ok(), "umoci {}: {}\n{text}", args.join(" "), ended.how());
        Ok(())
    };
    let at = layout.display().to_string();
    let base = format!("{at}:base");
    umoci(&["init", "--layout", &at])?;
    umoci(&["new", "--image", &base])?;
    umoci(&["insert", "--image", &base, &root.display().to_string(), "/"])?;
    umoci(&["config", "--image", &base, "--config.env", "PATH=/bin"])?;
    let file = dir.join("name");
    let image = |number: u32| {
        let tag = format!("image-{number}");
        fs::write(&file, &tag).with_context(|| format!("write {}", file.display()))?;
        umoci(&["insert", "--image", &base, "--tag", &tag, &file.display().to_string(), "/name"])?;
        Ok(format!("oci:{at}:{tag}"))
    };
    (0..count).map(image).collect()
}
