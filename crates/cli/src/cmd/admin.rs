//! `proffer admin`

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proffer_client::access::{self, Order, RevokeNode};
use proffer_client::rows::MasterRow;
use proffer_types::access::UNKNOWN_KEYS;
use proffer_types::level;

use super::Cluster;
use super::audit::audit;
use super::master::show;
use crate::args::{AdminVerb, Format, LocalMaster, SnapshotVerb};
use crate::fail::{Code, Failure};
use crate::node::service::beside;
use crate::render::text::clean;
use crate::render::{Out, tell};

pub(crate) async fn admin(cluster: &Cluster, verb: AdminVerb, out: &Out) -> Result<(), Failure> {
    match verb {
        AdminVerb::FinishUpgrade => {
            let masters = cluster.admin.finish_upgrade().await?;
            check_versions(&masters)?;
            if !out.is_quiet() {
                tell!("the upgrade is finished: masters of the previous release are now rejected");
            }
            show(masters, out)
        }
        AdminVerb::Install => crate::node::install::upgrade(out),
        AdminVerb::Allow(args) => crate::node::allow::allow(&args, out),
        AdminVerb::FinishRestore => {
            let order = Order::RevokeNode(RevokeNode { agent_id: 0, key: UNKNOWN_KEYS.into() });
            access::change(&cluster.admin, order).await?;
            let text =
                "the restore is finished: agents with unknown keys no longer block the creation of volumes";
            out.said(&serde_json::json!({ "finished": true }), text)
        }
        AdminVerb::Snapshot(SnapshotVerb::Save { file }) => save(cluster, &file, out).await,
        AdminVerb::Snapshot(SnapshotVerb::Restore { file, generation, revoke_tokens, master }) => {
            let mut verb = vec!["restore".into(), file.into_os_string()];
            if let Some(generation) = generation {
                verb.extend(["--generation".into(), generation.to_string().into()]);
            }
            if revoke_tokens {
                verb.push("--revoke-tokens".into());
            }
            Err(run_master(&verb, &master))
        }
        AdminVerb::Snapshot(SnapshotVerb::Inspect { file, recovery_key_file }) => {
            inspect(&file, &recovery_key_file, out)
        }
        AdminVerb::Audit(verb) => audit(verb, out),
        AdminVerb::Recover(master) => Err(run_master(&["recover".into()], &master)),
    }
}

/// An older leader knows of no newer cluster version, and reports success.
fn check_versions(masters: &[MasterRow]) -> Result<(), Failure> {
    let older = masters.iter().filter(|master| (1..level::KNOWN).contains(&master.log_level));
    let older: Vec<&str> = older.map(|master| master.addr.as_str()).collect();
    if older.is_empty() {
        return Ok(());
    }
    let what = format!(
        "the upgrade is not finished: these masters run an older version than this command: {}",
        clean(&older.join(", "))
    );
    Err(Failure::new(Code::Conflict, what)
        .next("upgrade and restart them, then run `proffer admin finish-upgrade` again"))
}

/// Writes a backup under another name first, so that a file of that name is always whole.
async fn save(cluster: &Cluster, path: &Path, out: &Out) -> Result<(), Failure> {
    let mut name = path.as_os_str().to_owned();
    name.push(".part");
    let part = PathBuf::from(name);
    let failed = |what: &str, path: &Path, error: &std::io::Error| {
        Failure::new(Code::Failed, format!("cannot {what} {}: {error}", path.display()))
    };
    // The environments of tasks may have secrets.
    let created = File::options().write(true).create(true).truncate(true).mode(0o600).open(&part);
    let mut file = created.map_err(|error| failed("create", &part, &error))?;
    let mut bytes = 0;
    let saved = cluster.admin.save_snapshot(|piece| {
        bytes += piece.len() as u64;
        file.write_all(piece)
    });
    let saved = match saved.await {
        Ok(written) => written
            .and_then(|()| file.sync_all())
            .map_err(|error| failed("save the backup into", &part, &error))
            .and_then(|()| fs::rename(&part, path).map_err(|error| failed("replace", path, &error))),
        Err(error) => Err(error.into()),
    };
    if let Err(failure) = saved {
        // What is left of it is of no use to anybody.
        let _ = fs::remove_file(&part);
        return Err(failure);
    }
    let saved = serde_json::json!({ "file": path.display().to_string(), "bytes": bytes });
    out.line(&saved, |_| format!("saved {bytes} bytes into {}", path.display())).map(drop)
}

/// Only the master's binary can decode a backup.
fn inspect(file: &Path, key_files: &[PathBuf], out: &Out) -> Result<(), Failure> {
    let mut command = master_command(&["inspect".into()], key_files);
    if out.format() == Format::Table {
        let error = command.arg("--").arg(file).exec();
        return Err(not_run(&command, &error));
    }
    let output = command.args(["--json", "--"]).arg(file).stdin(Stdio::inherit()).output();
    let output = output.map_err(|error| not_run(&command, &error))?;
    match serde_json::from_slice::<serde_json::Value>(&output.stdout) {
        Ok(report) if output.status.success() => out.document(&report),
        _ => {
            let why = String::from_utf8_lossy(&output.stderr);
            Err(Failure::new(Code::Failed, why.trim().trim_start_matches("proffer-master: ")))
        }
    }
}

/// Runs the master's binary in place of this one. Returns only if that fails.
fn run_master(verb: &[std::ffi::OsString], master: &LocalMaster) -> Failure {
    let mut command = master_command(verb, &master.recovery_key_file);
    if let Some(dir) = &master.data_dir {
        command.arg("--data-dir").arg(dir);
    }
    if let Some(id) = master.id {
        command.arg("--id").arg(id.to_string());
    }
    if master.drop_unreadable_secrets {
        command.arg("--drop-unreadable-secrets");
    }
    let error = command.exec();
    not_run(&command, &error)
}

fn master_command(verb: &[std::ffi::OsString], key_files: &[PathBuf]) -> Command {
    let mut command = Command::new(beside("proffer-master"));
    command.args(verb);
    for path in key_files {
        command.arg("--recovery-key-file").arg(path);
    }
    command
}

fn not_run(command: &Command, error: &std::io::Error) -> Failure {
    Failure::new(Code::Failed, format!("cannot run {}: {error}", command.get_program().display()))
        .next("run this command on a machine where proffer-master is installed")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upgrade_is_not_finished_while_the_leader_is_older() {
        let master =
            |addr: &str, log_level| MasterRow { addr: addr.into(), log_level, ..MasterRow::default() };
        let failure =
            check_versions(&[master("a:1", level::KNOWN - 1), master("b:1", level::KNOWN)]).unwrap_err();
        assert!(failure.what.ends_with("than this command: a:1"), "{failure}");
        assert_eq!(check_versions(&[master("a:1", level::KNOWN), master("down:1", 0)]), Ok(()));
    }
}
