//! Backups and restores as text.

use proffer_records::backup::{Backup, Mode, Restore, Schedule, Source, Status};
use proffer_types::text::size;

use crate::render::text::{clean, now_ms, or_dash, second, span};
use crate::render::{Cell, Out, Record};

const NAMES_MAX: usize = 10;

pub(super) fn names(all: &[String]) -> String {
    let more = all.len().saturating_sub(NAMES_MAX);
    let rest = (more > 0).then(|| format!("and {more} more"));
    clean(&Vec::from_iter(all.iter().take(NAMES_MAX).cloned().chain(rest)).join(", "))
}

pub(super) fn progress((done, all): (u64, u64)) -> String {
    if all == 0 { "running".into() } else { format!("{} of {}", size(done), size(all)) }
}

pub(super) fn activity(source: &Source) -> Option<String> {
    source
        .progress
        .map(progress)
        .or_else(|| source.waits_for.as_ref().map(|why| format!("waiting, because {why}")))
}

pub(super) fn schedule(it: &Schedule) -> String {
    let (cron, verify, zone) =
        (clean(&it.cron), clean(it.verify.as_deref().unwrap_or("never")), clean(&it.time_zone));
    format!(
        "schedule:  {cron} ({zone})\nkeep:      {}\nverify:    {verify}\nmax pause: {}s",
        it.keep,
        it.max_pause_ms as f64 / 1e3
    )
}

pub(super) fn status(status: &Status, out: &Out) -> String {
    let target = clean(status.target.as_deref().unwrap_or("set by an administrator"));
    let mut lines = vec![match status.mode {
        Mode::Off => {
            "no backups are taken: an administrator starts them with `proffer backup target URL`".to_owned()
        }
        Mode::Active => format!("target:    {target}\n{}", schedule(&status.schedule)),
        Mode::Drill => format!(
            "this site is a restored copy, which only reads {target}; `proffer backup take-over` makes it the real one"
        ),
        Mode::Replaced => format!("no backups are taken: a restored site has taken over {target}"),
    }];
    lines.extend(status.next_run_ms.map(|at| format!("next run:  {}", second(at))));
    lines.extend(
        status
            .target_failure
            .iter()
            .flat_map(|it| &it.error)
            .map(|why| format!("the target cannot be read: {}", clean(why))),
    );
    if status.mode == Mode::Active && !status.has_current_key {
        lines.push(
            "the current recovery key cannot restore the site yet; keep the previous one, if there is one"
                .into(),
        );
    }
    let row = |source: &Source| {
        let error = source.failure.iter().chain(&source.verification).find_map(|it| it.error.clone());
        let note = error
            .or_else(|| source.log_error.as_ref().map(|why| format!("its log: {why}")))
            .or_else(|| activity(source));
        let of = |text: &dyn Fn(&Backup) -> Option<String>| {
            or_dash(source.last_good.as_ref().and_then(text).unwrap_or_default())
        };
        let ago = |ms: u64| format!("{} ago", span(ms, now_ms()));
        let cells = [
            clean(&source.name),
            source.state.name().into(),
            of(&|it| Some(ago(it.time_ms))),
            of(&|it| it.until_ms.map(ago)),
            of(&|it| Some(size(it.bytes))),
            clean(note.as_deref().and_then(|it| it.lines().next()).unwrap_or_default()),
        ];
        cells.map(Cell::from).into()
    };
    if status.mode != Mode::Off && !status.sources.is_empty() {
        let rows = status.sources.iter().map(row).collect();
        lines.push(format!(
            "\n{}",
            out.table(&["NAME", "STATE", "LAST GOOD", "LOG UNTIL", "SIZE", "NOTE"], &["SIZE"], rows)
                .trim_end()
        ));
    }
    lines.extend(status.unprotected.iter().map(|it| clean(&format!("unprotected: {}: {}", it.name, it.why))));
    for restore in status.restores.iter().filter(|it| !it.ended) {
        let done = restore.volumes.iter().filter(|it| it.done).count();
        lines.push(format!(
            "restore {} is running: {done} of {} volumes are done",
            restore.id,
            restore.volumes.len()
        ));
    }
    lines.join("\n")
}

/// What a restore does.
pub(super) fn plan(restore: &Restore, out: &Out) -> String {
    let rows = restore.volumes.iter().map(|it| {
        let data = it.until_ms.or(it.backup_ms).map_or_else(|| "starts empty".into(), second);
        [clean(&it.volume), clean(&it.host), data + if it.overwrites { ", overwrites" } else { "" }]
            .map(Cell::from)
            .into()
    });
    let skipped = restore.skipped.iter().map(|it| clean(&format!("not restored: {}: {}", it.name, it.why)));
    let table = out.table(&["VOLUME", "MACHINE", "DATA AS OF"], &[], rows.collect());
    Vec::from_iter([table.trim_end().to_owned()].into_iter().chain(skipped)).join("\n")
}

impl Record for Backup {
    const PLURAL: &'static str = "backups";
    const COLUMNS: &'static [&'static str] =
        &["NAME", "TIME", "LOG UNTIL", "SIZE", "SENT", "PAUSE", "VERIFIED", "SNAPSHOT"];
    const OPTIONAL: &'static [&'static str] = &["PAUSE", "SENT", "SNAPSHOT", "VERIFIED"];
    const EXTRA: &'static str = "NOTE";

    fn extra(&self) -> String {
        clean(self.damage.as_deref().unwrap_or(if self.of_earlier_volume {
            "of an earlier volume"
        } else {
            ""
        }))
    }

    fn id(&self) -> String {
        self.snapshot.clone()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        self.details().into_iter().map(|(_, value)| or_dash(value).into()).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        vec![
            ("name", clean(&self.name)),
            ("time", second(self.time_ms)),
            ("log until", self.until_ms.map(second).unwrap_or_default()),
            ("size", size(self.bytes)),
            ("sent", size(self.added_bytes)),
            ("pause", if self.pause_ms == 0 { String::new() } else { format!("{}ms", self.pause_ms) }),
            ("verified", self.verified_ms.map(second).unwrap_or_default()),
            ("snapshot", clean(&self.snapshot)),
        ]
    }
}
