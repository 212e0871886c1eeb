"""Builds the jobs in `jobs/` on this machine, because the images have no compiler."""

import subprocess
import zipfile
from collections.abc import Iterable
from pathlib import Path

HERE = Path(__file__).resolve().parent
REPOSITORY = HERE.parents[1] / "target/xtask/images/maven"
FLINK = [f"org.apache.flink:flink-{part}:2.3.0" for part in ("streaming-java", "runtime", "core", "core-api")]
SPARK = [f"org.apache.spark:spark-{part}_2.13:4.3.0" for part in ("core", "common-utils", "common-utils-java")]
SPARK += ["org.scala-lang:scala-library:2.13.16"]


def download(artifact: str) -> Path:
    group, name, version = artifact.split(":")
    jar = REPOSITORY.joinpath(*group.split("."), name, version, f"{name}-{version}.jar")
    if not jar.exists():
        get = ["org.apache.maven.plugins:maven-dependency-plugin:3.6.1:get", f"-Dartifact={artifact}", "-Dtransitive=false"]
        subprocess.check_call(["mvn", "--batch-mode", "--quiet", f"-Dmaven.repo.local={REPOSITORY}", *get])
    return jar


def build(jar: Path, name: str, provided: Iterable[str], included: Iterable[str] = ()) -> str:
    """Writes the class `name` and the artifacts `included` to `jar`, and returns its path."""
    classes, compiler = jar.with_suffix(".classes"), download("org.eclipse.jdt:ecj:3.40.0")
    libraries = list(map(download, included))
    for library in libraries:
        with zipfile.ZipFile(library) as archive:
            archive.extractall(classes, [entry for entry in archive.namelist() if not entry.startswith("META-INF/")])
    path = ":".join(map(str, [*map(download, provided), *libraries]))
    flags = ["-17", "-nowarn", "-proc:none", "-cp", path, "-d", str(classes)]
    subprocess.check_call(["java", "-XX:TieredStopAtLevel=1", "-jar", str(compiler), *flags, str(HERE / f"jobs/{name}.java")])
    with zipfile.ZipFile(jar, "w") as archive:
        for file in classes.rglob("*"):
            archive.write(file, file.relative_to(classes))
    return str(jar)
