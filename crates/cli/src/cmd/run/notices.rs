//! What `proffer run` prints while it waits, and when.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressStyle};
use proffer_client::Unavailability;
use proffer_records::run::persistent;
use tokio::time::Instant;

use super::{PATIENCE, Run, Stop, mounted_volumes, wait};
use crate::fail::Code;
use crate::render::{tell, text};

/// How often to check whether the reason has changed.
const EXPLAIN_EVERY: Duration = Duration::from_secs(15);

impl Run<'_> {
    pub(super) fn has_notice(&self) -> bool {
        let starves = self.explain_at.is_some() && self.stop == Stop::No;
        let lost = self.lost_since.is_some() && !self.lost_told;
        // A volume can be destroyed meanwhile, which a quiet run must notice too.
        (!self.out.is_quiet() || !self.spec.container.persistent.is_empty()) && (starves || lost)
    }

    pub(super) fn next_notice(&self) -> Instant {
        let lost = self.lost_since.filter(|_| !self.lost_told).map(|since| since + PATIENCE);
        self.explain_at.into_iter().chain(lost).min().unwrap_or_else(Instant::now)
    }

    pub(super) async fn give_notice(&mut self) {
        if self.lost_since.is_some_and(|since| since.elapsed() >= PATIENCE) && !self.lost_told {
            self.lost_told = true;
            let report = self.handle.seek_report().await;
            let masters: Vec<String> =
                report.into_iter().map(|(master, why)| format!("{master}: {why}")).collect();
            self.notice(&format!("no leader is responding; still trying ({})", masters.join("; ")));
        }
        if self.explain_at.is_some_and(|at| at <= Instant::now()) {
            self.explain_at = Some(Instant::now() + EXPLAIN_EVERY);
            let volumes = match mounted_volumes(self.cluster, &self.spec).await {
                Err(failure) if failure.code == Code::NotStarted => return self.fail(failure),
                other => other.unwrap_or_default(),
            };
            if let Some(why) = persistent::waits_for(&volumes) {
                return self.explain(text::clean(&why));
            }
            if let Some(why) = wait::for_quota(self.cluster, &self.role, &self.spec.resources).await {
                return self.explain(text::clean(&why));
            }
            // Without an answer nothing is known of agents; that no leader answers is said above.
            let Ok(mut agents) = self.cluster.admin.clone().with_deadline(PATIENCE).agents().await else {
                return;
            };
            if let Some(why) =
                self.placement.mismatch(agents.iter().map(|it| (&*it.hostname, &it.attributes)))
            {
                let next = "`proffer agent show` lists an agent's attributes; Ctrl-C to give up";
                return self.explain(format!("waiting for an agent: {} ({next})", text::clean(&why)));
            }
            agents.retain(|agent| self.placement.allows(&agent.hostname, &agent.attributes));
            if let Some(volume) = volumes.first() {
                let agent = agents.iter().find(|agent| agent.id.0 == volume.row.agent_id);
                let why = wait::on_agent_of(volume, &self.spec.resources, self.ports, &self.role, agent);
                return self.explain(text::clean(&why));
            }
            if agents.iter().any(|agent| self.can_run_on(agent)) {
                agents.retain(|agent| self.can_run_on(agent));
            }
            let why = wait::explain(&self.spec.resources, self.ports, &self.role, &agents);
            self.explain(why + if self.revocable { wait::revocable(&agents) } else { "" });
        }
    }

    /// Says what is waited for, unless that was said last.
    pub(super) fn explain(&mut self, text: String) {
        if text != self.explained {
            self.notice(&text);
            self.explained = text;
        }
    }

    pub(super) fn notice(&self, text: &str) {
        if !self.out.is_quiet() {
            let print = || tell!("proffer: {text}");
            self.bar.as_ref().map_or_else(print, |bar| bar.suspend(print));
        }
    }

    pub(super) fn show_progress(&self) {
        if let Some(bar) = &self.bar {
            let ends = self.plan.ends();
            bar.set_position(ends.len() as u64);
            bar.set_message(format!("{} running", self.plan.live().count()));
        }
    }
}

/// What it means for our tasks that an agent is taken out of service. A command is not run twice: it may still end in
/// time, and otherwise it is launched again only with `--retries`.
pub(super) fn leaving(agent: &str, unavailability: Option<&Unavailability>) -> String {
    match unavailability {
        Some(planned) => {
            let left = text::age(0, u64::try_from(planned.begins_in.as_millis()).unwrap_or(u64::MAX));
            format!(
                "agent {agent} is taken out of service: a task there is killed unless it ends within {left}"
            )
        }
        None => format!("agent {agent} stays in service: its tasks keep running"),
    }
}

pub(super) fn progress_bar(total: u32) -> Option<ProgressBar> {
    use std::io::IsTerminal;
    if !std::io::stderr().is_terminal() {
        return None;
    }
    let bar = ProgressBar::new(total.into());
    let style = ProgressStyle::with_template("{bar:30} {pos}/{len} ended, {msg}, {elapsed}");
    bar.set_style(style.unwrap_or_else(|_| ProgressStyle::default_bar()));
    Some(bar)
}
