//! The tables of named networks.

use proffer_records::{NamedNetwork, NetworkCheck, NetworkDetails};

use super::{Cell, Out, Record, text};
use crate::args::Format;
use crate::fail::Failure;

pub(super) fn cell(value: &str) -> Cell {
    text::or_dash(text::clean(value)).into()
}

impl Record for NamedNetwork {
    const PLURAL: &'static str = "networks";
    const COLUMNS: &'static [&'static str] = &["NETWORK", "ROLES", "SUBNET", "TASKS", "ALLOW"];
    const OPTIONAL: &'static [&'static str] = &["ALLOW"];

    fn id(&self) -> String {
        self.full_name()
    }

    fn row(&self, _now_ms: u64) -> Vec<Cell> {
        let values = [
            self.name.clone(),
            self.roles.join(","),
            self.addresses(),
            self.live_tasks.to_string(),
            self.rules(),
        ];
        values.iter().map(|value| cell(value)).collect()
    }

    fn details(&self) -> Vec<(&'static str, String)> {
        let blocks = self
            .block
            .map(|block| format!("{} of {} in use, each a /{block}", self.blocks_used, self.blocks));
        let allow = self.subnet.as_ref().map(|_| text::or_dash(self.rules()));
        let lines = [
            ("network", Some(self.full_name())),
            ("roles", Some(self.roles.join(", "))),
            ("driver", Some(self.driver.clone())),
            ("config", self.cni_config.clone()),
            ("subnet", self.subnet.clone()),
            ("blocks", blocks),
            ("internal", self.internal.then(|| "yes".into())),
            ("allow", allow),
            ("tasks", Some(self.live_tasks.to_string())),
        ];
        lines.into_iter().filter_map(|(label, value)| Some((label, text::clean(&value?)))).collect()
    }
}

pub(crate) fn show(out: &Out, details: &NetworkDetails) -> Result<(), Failure> {
    if out.format() != Format::Table {
        return out.document(details);
    }
    out.show(&details.network)?;
    if out.is_quiet() {
        return Ok(());
    }
    let tasks = details.tasks.iter().map(|it| {
        [it.task_id.as_str(), it.address.as_deref().unwrap_or_default(), &it.aliases.join(","), &it.hostname]
            .map(cell)
            .into()
    });
    let with_blocks = details.agents.iter().filter(|it| !it.blocks.is_empty());
    let agents =
        with_blocks.map(|it| [&it.agent_id, &it.hostname, &it.blocks.join(",")].map(|it| cell(it)).into());
    let tables: [(&[&str], Vec<Vec<Cell>>); 2] = [
        (&["TASK", "ADDRESS", "ALIASES", "HOST"], tasks.collect()),
        (&["AGENT", "HOST", "BLOCKS"], agents.collect()),
    ];
    for (titles, rows) in tables.into_iter().filter(|(_, rows)| !rows.is_empty()) {
        out.text(&format!("\n{}", out.table(titles, &[], rows)))?;
    }
    for (agent, problem) in details.agents.iter().filter_map(|it| Some((it, it.problem.as_ref()?))) {
        out.text(&format!(
            "\n{} cannot run its tasks: {}\n",
            text::clean(&agent.hostname),
            text::clean(problem)
        ))?;
    }
    Ok(())
}

pub(crate) fn check(check: &NetworkCheck) -> String {
    check.problems.iter().fold(check.summary() + "\n", |all, problem| {
        let to = problem.to.as_ref().map(|to| format!(" -> {}", text::clean(to))).unwrap_or_default();
        format!("{all}\n  {}{to}\n    {}\n", text::clean(&problem.from), text::clean(&problem.message))
    })
}
