//! The tables of roles and of predictions.

use proffer_records::{Changed, Placement, Prediction, Role};
use proffer_types::Quantities;
use proffer_types::quota::show_amount;

use super::{Cell, Out, Record, text};

/// Tasks that a prediction lists for people. JSON has more.
const STOPPED_MAX: usize = 20;

/// Measured amounts, with rounded sizes.
fn rounded(amounts: &Quantities) -> String {
    let one = |(kind, amount)| match kind {
        "mem" | "disk" => format!("{kind}:{}", text::size(amount)),
        _ => format!("{kind}:{}", show_amount(kind, amount)),
    };
    shown(amounts.amounts().map(one).collect::<Vec<_>>().join(";"))
}

fn shown(value: impl ToString) -> String {
    text::or_dash(text::clean(&value.to_string()))
}

fn share(role: &Role) -> String {
    format!("{:.1}%", role.share * 100.0)
}

fn guarantee(role: &Role) -> String {
    shown(&role.exact.guarantee) + if role.lend { "" } else { " (not lent)" }
}

impl Record for Role {
    const PLURAL: &'static str = "roles";
    const COLUMNS: &'static [&'static str] =
        &["ROLE", "WEIGHT", "SHARE", "USED", "GUARANTEE", "LIMIT", "TASKS"];
    const OPTIONAL: &'static [&'static str] = &["TASKS", "USED"];

    fn id(&self) -> String {
        self.name.clone()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        let (used, limit) = (rounded(&self.exact.used), shown(&self.exact.limit));
        let (name, weight) = (shown(&self.name), shown(self.weight));
        [name, weight, share(self), used, guarantee(self), limit, shown(self.live_tasks)]
            .map(Cell::new)
            .into()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let mut lines = vec![
            ("role", shown(&self.name)),
            ("weight", shown(self.weight)),
            ("guarantee", shown(&self.exact.guarantee)),
            ("limit", shown(&self.exact.limit)),
            ("lend", shown(self.lend)),
            ("share", share(self)),
            ("used", rounded(&self.exact.used)),
            ("consumed", rounded(&self.exact.consumed)),
            ("offered", rounded(&self.exact.offered)),
            ("tasks", shown(self.live_tasks)),
        ];
        lines.extend(self.preemption.as_ref().map(|state| ("preemption", shown(state))));
        lines
    }
}

/// `old -> new`, or the value if it stays.
fn arrow<T>(Changed { before, after }: &Changed<T>, show: impl Fn(&T) -> String) -> String {
    let (before, after) = (show(before), show(after));
    if before == after { before } else { format!("{before} -> {after}") }
}

fn outcome(one: &Placement) -> String {
    let rest = one.cause.as_deref().map(|cause| match cause {
        "limit" => "the rest would exceed a limit",
        "headroom" => "the rest is kept free for guarantees",
        "constraints" => "no other agent meets the constraints",
        "too_large" => "no agent is large enough",
        "gang" => "all are needed at once",
        "no_room" => "no more room",
        other => other,
    });
    let preempting = (one.by_preemption > 0).then(|| format!("{} after preemption", one.by_preemption));
    shown(preempting.into_iter().chain(rest.map(str::to_owned)).collect::<Vec<_>>().join("; "))
}

/// A prediction for people.
pub(crate) fn prediction(predicted: &Prediction, out: &Out) -> String {
    let Prediction { placements, lost, preempted, stopped, roles, warnings, .. } = predicted;
    let tasks = |count: u64| if count == 1 { "1 task".into() } else { format!("{count} tasks") };
    let unplaced: u64 = placements.iter().map(|one| one.count.saturating_sub(one.fit)).sum();
    let fit = match unplaced {
        _ if placements.is_empty() => "No task would need to be launched.".into(),
        0 => "Everything would fit.".into(),
        count => format!("{} would not fit.", tasks(count)),
    };
    let stops = [(*lost, "lost"), (*preempted, "preempted")].into_iter().filter(|(count, _)| *count > 0);
    let stops: String = stops.map(|(count, how)| format!(" {} would be {how}.", tasks(count))).collect();
    let mut parts = vec![format!("{fit}{stops}\nCapacity: {}\n", arrow(&predicted.exact_capacity, rounded))];
    let mut table = |titles: &[&str], optional: &[&str], rows: Vec<Vec<String>>| {
        if !rows.is_empty() {
            let cells = rows.into_iter().map(|row| row.into_iter().map(Cell::new).collect());
            parts.push(out.table(titles, optional, cells.collect()));
        }
    };
    let rows = placements.iter().map(|one| {
        let fit = format!("{} of {}", one.fit, one.count);
        vec![shown(&one.name), shown(&one.source), shown(&one.role), rounded(&one.exact), fit, outcome(one)]
    });
    table(&["TASKS OF", "STATE", "ROLE", "EACH", "FIT", "NOTE"], &["EACH"], rows.collect());
    let rows = stopped.iter().take(STOPPED_MAX).map(|task| {
        let how =
            task.preempted_for.as_ref().map_or_else(|| "lost".into(), |role| format!("preempted for {role}"));
        vec![
            shown(format!("{}/{}", task.framework_id, task.task_id)),
            shown(&task.role),
            shown(&task.hostname),
            shown(how),
        ]
    });
    let more = (lost + preempted).saturating_sub(STOPPED_MAX as u64);
    let more =
        (more > 0).then(|| vec![format!("and {more} more"), String::new(), String::new(), String::new()]);
    table(&["TASK", "ROLE", "HOST", "WOULD BE"], &[], rows.chain(more).collect());
    let rows = roles.iter().map(|role| {
        let (weight, limit) = (arrow(role, |it| shown(it.weight)), arrow(role, |it| shown(&it.exact.limit)));
        let tasks = arrow(role, |it| shown(it.live_tasks));
        vec![shown(&role.after.name), arrow(role, share), tasks, weight, arrow(role, guarantee), limit]
    });
    table(&["ROLE", "SHARE", "TASKS", "WEIGHT", "GUARANTEE", "LIMIT"], &["WEIGHT", "LIMIT"], rows.collect());
    parts.push(warnings.iter().map(|warning| format!("{}\n", text::clean(warning))).collect());
    parts.join("\n")
}
