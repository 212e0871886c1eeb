//! `proffer admin audit`

use std::fs;
use std::path::{Path, PathBuf};

use proffer_records::verify_audit;

use crate::args::AuditVerb;
use crate::args::access::Places;
use crate::fail::{Code, Failure};
use crate::node::settings::Master;
use crate::render::Out;

const NAME: &str = "audit.jsonl";

pub(super) fn audit(verb: AuditVerb, out: &Out) -> Result<(), Failure> {
    let AuditVerb::Verify { files } = verb;
    let files = if files.is_empty() { vec![own()?] } else { files };
    let logs = files.iter().map(|file| Ok((file.display().to_string(), whole(file)?)));
    let logs: Vec<(String, String)> = logs.collect::<Result<_, Failure>>()?;
    let lines = verify_audit(logs.iter().map(|(name, text)| (name.as_str(), text.as_str())));
    let lines = lines.map_err(|fault| {
        Failure::new(Code::Failed, fault.to_string())
            .next("compare the logs of all masters: proffer admin audit verify FILE FILE FILE")
    })?;
    let record = serde_json::json!({ "lines": lines, "files": files.len() });
    out.said(&record, &format!("verified {lines} lines: none was modified or removed"))
}

/// The log of this machine's master.
fn own() -> Result<PathBuf, Failure> {
    let master = Master::read(Path::new(Places::CONFIG_DIR))?;
    let master = master.ok_or_else(|| {
        Failure::new(Code::NotFound, "this machine has no master").next("specify the files to verify")
    })?;
    Ok(master.data_dir.join(NAME))
}

/// A log with its older parts, which lie beside it under names with numbers.
fn whole(file: &Path) -> Result<String, Failure> {
    let part = |number: u32| PathBuf::from(format!("{}.{number}", file.display()));
    let older = (1..).take_while(|number| part(*number).exists()).count() as u32;
    let mut text = String::new();
    for path in (1..=older).rev().map(part).chain([file.to_owned()]) {
        let read = fs::read_to_string(&path);
        text += &read.map_err(|error| {
            Failure::new(Code::NotFound, format!("cannot read {}: {error}", path.display()))
        })?;
    }
    Ok(text)
}
