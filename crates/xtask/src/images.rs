//! `cargo xtask images`: builds the packages' test images, and serves them from a registry on the loopback interface.

use std::fs;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::install::{self, Needed};
use crate::process::{self, Background, Read};
use crate::{interrupt, workspace};

const BUILD_LIMIT: Duration = Duration::from_secs(30 * 60);
const START_LIMIT: Duration = Duration::from_secs(30);
const RECIPES: &str = "tests/packages/images";
/// The tests that use recipes with other names, and those recipes.
const SHARED: [(&str, &[&str]); 18] = [
    ("crime-demo", &["influxdb", "kafka", "redis", "spark"]),
    ("crime-demo-stores", &["cassandra", "hdfs", "influxdb", "kafka", "spark"]),
    ("hadoop", &["hdfs"]),
    ("jupyter-spark", &["jupyter", "spark"]),
    ("kafka-controllers", &["kafka"]),
    ("kafka-machines", &["kafka"]),
    ("cassandra-upkeep", &["cassandra"]),
    ("released", &["cassandra", "hdfs", "influxdb", "kafka", "postgresql-15", "redis", "zookeeper"]),
    ("postgresql", &["postgresql-15"]),
    ("spark-s3", &["postgresql", "seaweedfs", "spark"]),
    ("kafka-auth", &["kafka"]),
    ("cassandra-auth", &["cassandra"]),
    ("seaweedfs", &["postgresql"]),
    ("flink", &["seaweedfs", "zookeeper"]),
    ("flink-machines", &["flink", "postgresql", "seaweedfs", "zookeeper"]),
    ("kafka-network", &["kafka"]),
    ("manual", &["kafka", "spark"]),
    ("storm", &["jdk", "kafka", "zookeeper"]),
];
const TOOLS: [Needed; 6] = [
    ("mmdebstrap", "mmdebstrap", "to build test images"),
    ("umoci", "umoci", "to build test images"),
    ("mvn", "maven", "to download Java programs"),
    ("pip", "python3-pip", "to download Python packages"),
    ("skopeo", "skopeo", "to copy test images into a registry"),
    ("docker-registry", "docker-registry", "to serve test images"),
];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// The packages whose images to build [default: all].
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Then serve them on this port of 127.0.0.1 until Ctrl-C, and print the flags that make agents use them.
    #[arg(long, value_name = "PORT")]
    serve: Option<u16>,
}

/// A registry with test images. It stops when it is dropped.
pub(crate) struct Registry {
    process: Background,
    address: String,
}

pub(crate) fn run(args: &Args) -> Result<bool> {
    let mut registry = Registry::start(&args.names, args.serve.unwrap_or(0))?;
    if args.serve.is_some() {
        println!("ready {}", registry.agent_flag());
        while !interrupt::asked() {
            ensure!(registry.process.ended().is_none(), "the registry has stopped");
            std::thread::sleep(Duration::from_millis(100));
        }
    }
    Ok(true)
}

impl Registry {
    /// Builds the images that are missing or outdated; all if `names` is empty. Port 0 is any free one.
    pub(crate) fn start(names: &[String], port: u16) -> Result<Self> {
        let names = selected(names)?;
        ensure!(nix::unistd::geteuid().is_root(), "building test images requires root");
        install::need(&TOOLS)?;
        let (settings, log) =
            (workspace::scratch("images/registry.yml")?, workspace::scratch("images/registry.log")?);
        let dir = settings.with_file_name("");
        let storage = serde_json::json!({"filesystem": {"rootdirectory": dir.join("storage")}});
        fs::write(
            &settings,
            format!("version: 0.1\nstorage: {storage}\nhttp: {{ addr: '127.0.0.1:{port}' }}\n"),
        )?;
        let mut serve = tool("docker-registry");
        serve.arg("serve").arg(&settings);
        let mut process = Background::start(serve, &log)?;
        let address = process::until("the registry", START_LIMIT, || {
            let text = fs::read_to_string(&log)?;
            ensure!(
                process.ended().is_none(),
                "the registry did not start: {}",
                text.lines().last().unwrap_or_default()
            );
            Ok(text
                .split_once("listening on ")
                .and_then(|(_, rest)| Some(rest.split_once('"')?.0.to_owned())))
        })?;
        let registry = Self { process, address };
        names.iter().try_for_each(|name| registry.build(name, &dir))?;
        Ok(registry)
    }

    /// The flag that makes an agent pull from here, and never from a public registry.
    pub(crate) fn agent_flag(&self) -> String {
        format!("--image-mirrors=docker.io={0},quay.io={0}", self.address)
    }

    fn build(&self, name: &str, dir: &Path) -> Result<()> {
        let (script, own) = (recipe("build"), fs::read_to_string(recipe(name))?);
        let mut hash = DefaultHasher::new();
        (fs::read(&script)?, &own).hash(&mut hash);
        let (stamp, version) = (dir.join(format!("{name}.built")), hash.finish().to_string());
        if fs::read_to_string(&stamp).is_ok_and(|built| built == version) {
            return Ok(());
        }
        let images: Vec<&str> = own.lines().filter_map(|line| line.strip_prefix("# Image: ")).collect();
        println!("building the test image for {}", images.first().context("no `# Image:` line")?);
        // In its own namespaces, so that no mount or process outlives a failure.
        let mut build = tool("unshare");
        build.args(["--mount-proc", "--propagation", "private", "--pid", "--fork", "--kill-child", "sh"]);
        build.arg(script).arg(name).arg(dir);
        let pushes = images.iter().map(|image| {
            let mut push = tool("skopeo");
            push.args(["copy", "--quiet", "--insecure-policy", "--dest-tls-verify=false"]);
            push.arg(format!("oci:{}:{name}", dir.join("layout").display()))
                .arg(format!("docker://{}/{image}", self.address));
            push
        });
        for command in [build].into_iter().chain(pushes) {
            let (ended, text) = process::text(command, BUILD_LIMIT, Read::Both)?;
            ensure!(ended.ok(), "cannot build the image of {name}: {}\n{text}", ended.how());
        }
        Ok(fs::write(stamp, version)?)
    }
}

fn tool(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", install::path());
    command
}

fn recipe(name: &str) -> PathBuf {
    workspace::root().join(RECIPES).join(format!("{name}.sh"))
}

/// The recipes for these packages.
fn selected(names: &[String]) -> Result<Vec<String>> {
    let files = fs::read_dir(workspace::root().join(RECIPES))?.flatten();
    let stems = files.filter_map(|file| Some(file.file_name().to_str()?.strip_suffix(".sh")?.to_owned()));
    let mut all: Vec<String> = stems.filter(|name| name != "build").collect();
    all.sort();
    let mut known: Vec<&str> = all.iter().map(String::as_str).chain(SHARED.map(|(name, _)| name)).collect();
    known.sort_unstable();
    known.dedup();
    let names = Vec::from_iter(names.iter().map(|name| name.trim_end_matches("-backup").to_owned()));
    if let Some(unknown) = names.iter().find(|name| !known.contains(&name.as_str())) {
        bail!("there is no test image for `{unknown}`; choose from {}", known.join(", "));
    }
    let uses = |name: &String, recipe: &str| {
        name == recipe || SHARED.iter().any(|(test, recipes)| test == name && recipes.contains(&recipe))
    };
    all.retain(|recipe| names.is_empty() || names.iter().any(|name| uses(name, recipe)));
    Ok(all)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_demo_stands_for_its_four_images() {
        assert_eq!(selected(&["crime-demo".into()]).unwrap(), ["influxdb", "kafka", "redis", "spark"]);
        assert!(selected(&["kafak".into()]).unwrap_err().to_string().contains("kafka"));
    }
}
