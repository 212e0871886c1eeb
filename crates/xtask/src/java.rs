//! `cargo xtask java`: the replacement for Mesos's Java drivers in `java`, with its lint and its tests.

use std::ffi::OsString;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::process::{self, Read};
use crate::test::output::Report;
use crate::workspace::{self, Built};
use crate::{install, interrupt};

const LIMIT: Duration = Duration::from_secs(20 * 60);
const PLAIN: [&str; 2] = ["org.apache.mesos:mesos:1.11.0", "com.google.protobuf:protobuf-java:3.5.0"];
const SHADED: [&str; 1] = ["org.apache.mesos:mesos:1.11.0:jar:shaded-protobuf"];
/// A release of each earlier series of Mesos, by the version of protobuf that it depends on.
const OLDER: [(&str, &[&str]); 3] = [
    ("2.6.1", &["1.0.0", "1.1.0", "1.2.0", "1.3.1"]),
    ("3.3.0", &["1.4.0"]),
    ("3.5.0", &["1.5.0", "1.6.1", "1.7.0", "1.8.0", "1.9.0", "1.10.0"]),
];
const FENZO: [&str; 2] = ["com.netflix.fenzo:fenzo-core:1.0.1", "org.slf4j:slf4j-api:1.7.10"];

/// It contains the shaded jar of Mesos 1.4.3.
const SPARK: &str = "pyspark==3.5.3";
const SPARK_JAVA: &str = if cfg!(target_arch = "aarch64") {
    "/usr/lib/jvm/java-17-openjdk-arm64/bin/java"
} else {
    "/usr/lib/jvm/java-17-openjdk-amd64/bin/java"
};
/// For tools that run for a second or two.
const QUICK_START: [&str; 2] = ["-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"];

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// Directory for the jars [default: target/java].
    #[arg(long, value_name = "DIR")]
    out: Option<PathBuf>,
}

pub(crate) fn run(args: &Args) -> Result<bool> {
    tools()?;
    for jar in build(&args.out.clone().unwrap_or_else(default_out))? {
        println!("{}", jar.display());
    }
    Ok(true)
}

/// # Errors
/// If there is no JDK or no Maven, and they cannot be installed.
pub(crate) fn tools() -> Result<()> {
    install::need(&[
        ("javac", "default-jdk-headless", "to compile the Java drivers"),
        ("mvn", "maven", "to download Mesos's jars"),
    ])
}

/// Compiles the drivers and their tests with warnings denied.
pub(crate) fn lint() -> Result<()> {
    let sources = [sources("java/src")?, sources("java/test/driver")?].concat();
    compile("lint", &sources, &fetch(&PLAIN)?, &["-Werror"]).map(drop)
}

/// Tests the plain jar on a secured cluster, and the shaded one on an insecure cluster. `long` adds older Mesos jars there,
/// and Fenzo.
pub(crate) fn test(built: &[Built], long: bool) -> Result<Report> {
    let mut report = Report::default();
    if let Err(why) = tools() {
        println!("Java drivers: skipped: {why:#}");
        report.skip("Java drivers", &format!("{why:#}"));
        return Ok(report);
    }
    match test_jars(cli(built)?, long, &mut report) {
        Err(error) if interrupt::asked() => return Err(error),
        Err(error) => {
            println!("Java drivers: {error:#}");
            report.add_one("Java drivers", false);
        }
        Ok(()) => {}
    }
    Ok(report)
}

fn test_jars(cli: &Path, long: bool, report: &mut Report) -> Result<()> {
    let [plain, shaded] = build(&default_out())?;
    let jars =
        |driver: &PathBuf, artifacts: &[&str]| anyhow::Ok([vec![driver.clone()], fetch(artifacts)?].concat());
    let older = |mesos: &str, protobuf: &str| {
        let mesos = format!("org.apache.mesos:mesos:{mesos}");
        jars(&plain, &[&mesos, &format!("com.google.protobuf:protobuf-java:{protobuf}")])
    };
    let tests = compile("tests", &sources("java/test/driver")?, &jars(&plain, &PLAIN)?, &[])?;
    let mut run = |name: &str, mut jars: Vec<PathBuf>, main: Main| {
        jars.push(tests.clone());
        let mut java = Command::new(workspace::root().join("tests/isolate.sh"));
        java.args(matches!(main, Main::Cluster(_)).then_some("--disk")).arg("java");
        java.args(QUICK_START).arg("-cp").arg(class_path(&jars)?);
        match main {
            Main::Cluster(kind) => java.arg("org.apache.mesos.DriverTest").arg(cli).arg(kind),
            Main::Steps(steps) => java.arg("org.apache.mesos.JarTest").args(steps.split(' ')),
        };
        java.env("PATH", install::path()).env_remove("PROFFER_TOKEN").env_remove("PROFFER_MASTER");
        let (ended, text) = process::text(java, LIMIT, Read::Both)?;
        let name = format!("Java drivers, {name}");
        if !ended.ok() {
            print!("{text}");
        }
        println!("{name}: {} ({:.1} s)", ended.how(), ended.took.as_secs_f64());
        report.add_one(&name, ended.ok());
        anyhow::Ok(())
    };
    run("secured cluster", jars(&plain, &PLAIN)?, Main::Cluster("secured"))?;
    run("insecure cluster", jars(&shaded, &SHADED)?, Main::Cluster("insecure"))?;
    run("offer constraints", jars(&plain, &PLAIN)?, Main::Steps("reflect constrain"))?;
    run("relocated protobuf", jars(&plain, &SHADED)?, Main::Steps("reflect constrain"))?;
    run("reflection", older("1.9.0", "3.5.0")?, Main::Steps("launch reflect"))?;
    run("protobuf 2", older("1.0.0", "2.6.1")?, Main::Steps("launch reflect"))?;
    run("unusable jar", older("0.21.0", "2.6.1")?, Main::Steps("refused"))?;
    if long {
        run("unsupported jar", older("0.28.2", "2.6.1")?, Main::Steps("launch warned"))?;
        for (protobuf, versions) in OLDER {
            for mesos in versions {
                run(&format!("Mesos {mesos}"), older(mesos, protobuf)?, Main::Cluster("insecure"))?;
            }
        }
        run("Fenzo", jars(&plain, &[&PLAIN[..], &FENZO].concat())?, Main::Cluster("fenzo"))?;
    }
    Ok(())
}

/// The main class of a test, with its arguments.
enum Main {
    Cluster(&'static str),
    Steps(&'static str),
}

/// The part `spark` of the long tests.
pub(crate) fn test_spark(built: &[Built]) -> Result<Report> {
    let mut report = Report::default();
    let can_run = tools().and_then(|()| {
        ensure!(nix::unistd::geteuid().is_root(), "containers need root");
        install::need(&[
            ("python3", "python3 python3-pip", "to download Spark and run its test"),
            (SPARK_JAVA, "openjdk-17-jre-headless", "to run Spark 3.5"),
        ])
    });
    if let Err(why) = can_run {
        println!("spark: skipped: {why:#}");
        report.skip("spark", &format!("{why:#}"));
        return Ok(report);
    }
    let [_, shaded] = build(&default_out())?;
    let installed = workspace::scratch(&format!("java/{}", SPARK.replace("==", "-")))?;
    let home = installed.join("pyspark");
    if !home.exists() {
        let mut pip = Command::new("python3");
        pip.args(["-m", "pip", "install", "--quiet", "--no-deps", "--target"]).arg(&installed).arg(SPARK);
        finish(pip)?;
    }
    let jars = fs::read_dir(home.join("jars")).context("list Spark's jars")?;
    let jars: Vec<PathBuf> = jars.flatten().map(|jar| jar.path()).collect();
    let job = workspace::scratch("java/job.jar")?;
    archive(&compile("job", &sources("java/test/spark")?, &jars, &["-proc:none", "-Xlint:none"])?, &job)?;
    let mut test = Command::new("python3");
    test.arg("-Bu").arg(workspace::root().join("java/test/spark/test_spark.py"));
    test.arg(cli(built)?).arg("--resources=cpus:1.5;mem:2GiB").args([home, shaded, job]);
    test.env("SPARK_JAVA_HOME", SPARK_JAVA.trim_end_matches("/bin/java"));
    test.env("PYTHONPATH", workspace::root().join("tests/packages"));
    let ended = process::show(test, LIMIT)?;
    println!("spark: {} ({:.0} s)", ended.how(), ended.took.as_secs_f64());
    report.add_one("spark", ended.ok());
    Ok(report)
}

fn cli(built: &[Built]) -> Result<&Path> {
    let cli = built.iter().find(|built| built.name == "proffer" && !built.test);
    Ok(&cli.context("cargo built no proffer")?.program)
}

fn default_out() -> PathBuf {
    workspace::target().join("java")
}

/// Writes the plain and the shaded jar.
fn build(out: &Path) -> Result<[PathBuf; 2]> {
    fs::create_dir_all(out).with_context(|| format!("create {}", out.display()))?;
    let sources = sources("java/src")?;
    let one = |name: &str, artifacts: &[&str]| -> Result<PathBuf> {
        let jar = out.join(format!("{name}.jar"));
        archive(&compile(name, &sources, &fetch(artifacts)?, &[])?, &jar)?;
        Ok(jar)
    };
    Ok([one("proffer-mesos", &PLAIN)?, one("proffer-mesos-shaded", &SHADED)?])
}

/// The jars with these Maven coordinates, which are kept under the target directory.
fn fetch(artifacts: &[&str]) -> Result<Vec<PathBuf>> {
    let one = |artifact: &&str| {
        let jar = workspace::scratch(&format!("java/jars/{}.jar", artifact.replace(':', "-")))?;
        if !jar.exists() {
            let dir = empty("download")?;
            let mut mvn = Command::new("mvn");
            mvn.current_dir(&dir).args(["--batch-mode", "--quiet"]);
            mvn.arg("org.apache.maven.plugins:maven-dependency-plugin:3.6.1:copy");
            mvn.arg(format!("-Dartifact={artifact}")).arg(format!("-DoutputDirectory={}", dir.display()));
            finish(mvn).with_context(|| format!("download {artifact}"))?;
            let file = fs::read_dir(&dir)?.flatten().map(|file| file.path()).find(|file| file.is_file());
            fs::rename(file.with_context(|| format!("Maven did not copy {artifact}"))?, &jar)?;
        }
        Ok(jar)
    };
    artifacts.iter().map(one).collect()
}

/// Compiles to Java 8 bytecode, and returns the directory of the classes.
fn compile(name: &str, sources: &[PathBuf], jars: &[PathBuf], flags: &[&str]) -> Result<PathBuf> {
    let classes = empty(name)?;
    let mut javac = Command::new("javac");
    // Newer JDKs call release 8 obsolete.
    javac.args(QUICK_START.map(|flag| format!("-J{flag}"))).args(["--release", "8", "-Xlint:all,-options"]);
    javac.args(["-encoding", "UTF-8"]).args(flags).arg("-cp").arg(class_path(jars)?).arg("-d").arg(&classes);
    javac.args(sources);
    finish(javac).map(|()| classes)
}

fn archive(classes: &Path, jar: &Path) -> Result<()> {
    let mut command = Command::new("jar");
    command.arg("cf").arg(jar).arg("-C").arg(classes).arg(".");
    finish(command)
}

/// The Java files under a directory of the repository. A source archive has no git to list them.
fn sources(dir: impl AsRef<Path>) -> Result<Vec<PathBuf>> {
    let dir = workspace::root().join(dir);
    let mut files = Vec::new();
    for entry in fs::read_dir(&dir).with_context(|| format!("read {}", dir.display()))?.flatten() {
        match entry.path() {
            path if path.is_dir() => files.extend(sources(path)?),
            path if path.extension().is_some_and(|kind| kind == "java") => files.push(path),
            _ => {}
        }
    }
    Ok(files)
}

fn empty(name: &str) -> Result<PathBuf> {
    let dir = workspace::scratch(&format!("java/{name}"))?;
    if dir.exists() {
        fs::remove_dir_all(&dir).with_context(|| format!("remove {}", dir.display()))?;
    }
    fs::create_dir(&dir).with_context(|| format!("create {}", dir.display()))?;
    Ok(dir)
}

fn class_path(jars: &[PathBuf]) -> Result<OsString> {
    std::env::join_paths(jars).context("the target directory cannot be on a class path")
}

fn finish(command: Command) -> Result<()> {
    let name = command.get_program().to_string_lossy().into_owned();
    let (ended, text) = process::text(command, LIMIT, Read::Both)?;
    ensure!(ended.ok(), "{name}: {}\n{text}", ended.how());
    Ok(())
}
