//! First inputs and dictionaries for the fuzz targets, taken from the repository's examples, tests and stored data.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, symlink};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::Target;
use crate::workspace;

/// libFuzzer ignores longer dictionary entries.
const WORD_BYTES_MAX: usize = 64;

/// Writes a target's seeds into the directory `seeds`, and its dictionary.
pub(super) fn write(target: Target, seeds: &Path, dictionary: &Path) -> Result<()> {
    let (inputs, words) = collect(target)?;
    for (index, input) in inputs.iter().enumerate() {
        fs::write(seeds.join(index.to_string()), input)
            .with_context(|| format!("write {}", seeds.display()))?;
    }
    let mut text = String::new();
    for word in words.iter().filter(|word| (1..=WORD_BYTES_MAX).contains(&word.len())) {
        writeln!(text, "\"{}\"", String::from_iter(word.bytes().map(|byte| format!("\\x{byte:02x}"))))?;
    }
    fs::write(dictionary, text).with_context(|| format!("write {}", dictionary.display()))
}

fn collect(target: Target) -> Result<(BTreeSet<Vec<u8>>, BTreeSet<String>)> {
    let (mut inputs, mut words) = (BTreeSet::new(), BTreeSet::new());
    match target {
        Target::Tar => {
            inputs.extend(archives()?);
            words.extend(literals(&text(&["crates/runtime/images/src/unpack/archive.rs"])?));
        }
        Target::Log => {
            inputs.extend(files(&["tests/data"])?.into_iter().filter(|bytes| bytes.starts_with(b"PROFWAL")));
            words.insert("PROFWAL\0\x01\0\0\0".to_owned());
        }
        Target::Recordio => {
            for object in objects(&text(&[
                "crates/web/mesos",
                "crates/web/mesos-wire",
                "tests/tests/mesos",
                "docs/mesos.md",
            ])?) {
                // Tests leave out the envelope of a call, and the fields of a task that are always the same.
                let task = with(json!({"name": "a", "task_id": {"value": "a"}}), &object);
                let accept = json!({"operations": [{"type": "LAUNCH", "launch": {"task_infos": [task]}}]});
                let plain = object.to_string();
                let framed = format!("{}\n{plain}0\n", plain.len());
                let call = json!({"type": "ACCEPT", "accept": accept}).to_string();
                inputs.extend([plain, framed, call].map(String::into_bytes));
            }
            let schema = text(&["crates/web/mesos-wire/proto"])?;
            let names = schema.split(" = ").filter_map(|before| before.split_whitespace().last());
            words.extend(names.map(str::to_owned));
        }
        Target::Template => {
            let source = text(&["crates/workloads/packages/src/template.rs"])?;
            let packages = text(&["crates/workloads/packages/packages"])?;
            let templates = literals(&source).chain(packages.split("\n\n").map(str::to_owned));
            inputs.extend(templates.filter(|text| text.contains("{{")).map(String::into_bytes));
            words.extend(literals(&source));
            words.extend(
                ["{{#l}}", "{{/l}}", "{{^l}}", "{{.}}", "{{s}}", "\0{\"l\":[1,2]}"].map(str::to_owned),
            );
        }
        Target::Resources => {
            let source = text(&["crates/types/src/resources", "crates/types/src/text/amount.rs"])?;
            inputs.extend(literals(&source).map(String::into_bytes));
            words.extend(literals(&source).filter(|word| word.len() < 12));
        }
        Target::Services => {
            let source = text(&[
                "crates/workloads/marathon/src",
                "examples/services",
                "docs/services.md",
                "tests/tests/services",
            ])?;
            for object in objects(&source) {
                let app = with(json!({"id": "web", "cmd": "serve"}), &object);
                inputs.extend([object, app].map(|value| value.to_string().into_bytes()));
            }
            words.extend(literals(&source).filter(|word| !word.contains(' ')));
        }
    }
    Ok((inputs, words))
}

/// The contents of the repository's files at or under these paths.
fn files(paths: &[&str]) -> Result<Vec<Vec<u8>>> {
    let mut files = workspace::tracked()?;
    files.retain(|file| paths.iter().any(|path| file.starts_with(path)));
    let read = |file| fs::read(workspace::root().join(file)).context("read a seed");
    files.iter().map(read).collect()
}

fn text(paths: &[&str]) -> Result<String> {
    Ok(String::from_utf8_lossy(&files(paths)?.concat()).into_owned())
}

/// What stands between double quotes within a line.
fn literals(text: &str) -> impl Iterator<Item = String> {
    text.lines().flat_map(|line| line.split('"').skip(1).step_by(2)).map(str::to_owned)
}

/// The outermost JSON objects anywhere in a text.
fn objects(mut text: &str) -> Vec<Value> {
    let mut objects = Vec::new();
    while let Some(start) = text.find('{') {
        let mut values = serde_json::Deserializer::from_str(&text[start..]).into_iter::<Value>();
        let object = values.next().and_then(Result::ok);
        text = &text[start + if object.is_some() { values.byte_offset() } else { 1 }..];
        objects.extend(object);
    }
    objects
}

fn with(mut base: Value, more: &Value) -> Value {
    for (key, value) in more.as_object().into_iter().flatten() {
        base[key] = value.clone();
    }
    base
}

/// An example file, links, a long name and a sparse file, in each format of the host's `tar`.
fn archives() -> Result<Vec<Vec<u8>>> {
    let (dir, long) = (workspace::scratch("fuzz-seeds")?, "n".repeat(120));
    let _ = fs::remove_dir_all(&dir);
    fs::create_dir_all(dir.join("a"))?;
    fs::copy(workspace::root().join("examples/services/web.json"), dir.join("a/file"))?;
    fs::hard_link(dir.join("a/file"), dir.join("a/same"))?;
    symlink(format!("../{long}"), dir.join(&long))?;
    File::create(dir.join("sparse"))?.write_all_at(b"data", 1 << 20)?;
    let mut archives = Vec::new();
    for format in ["--format=gnu", "--format=posix"] {
        for member in ["a", &long, "sparse"] {
            let mut command = Command::new("tar");
            command.current_dir(&dir).args(["-c", "--sparse", "--blocking-factor=1", format, member]);
            let output = command.output().context("run tar")?;
            ensure!(output.status.success(), "tar: {}", String::from_utf8_lossy(&output.stderr));
            // The target unpacks an input of even length as a layer, and others as a backup.
            archives.extend([[&output.stdout[..], b"\0"].concat(), output.stdout]);
        }
    }
    Ok(archives)
}

#[cfg(test)]
mod tests {
    use clap::ValueEnum;

    use super::*;

    #[test]
    fn objects_are_found_in_source_code() {
        let source = r#"fn f() { g(json!({"a": {"b": 1}}), json!({"c": x, "d": {"e": "é"}})) }"#;
        assert_eq!(objects(source), [json!({"a": {"b": 1}}), json!({"e": "é"})]);
    }

    /// A file that was moved would otherwise leave its target without seeds, unnoticed.
    #[test]
    fn every_target_has_seeds_and_a_dictionary() {
        for target in Target::value_variants() {
            let (inputs, words) = collect(*target).expect("the sources can be read");
            assert!(inputs.len() >= 4 && !words.is_empty(), "{target:?}");
        }
    }
}
