//! Objects as they are named in addresses: by their id, or by a name that only one of them has.

use proffer_types::{AgentId, ErrorReason, FrameworkId};

use super::problem::Problem;
use proffer_queries::seen::Seen;

/// The framework with this id or name.
pub(super) fn framework(registry: &Seen, given: &str) -> Result<FrameworkId, Problem> {
    if let Ok((cell, id)) = FrameworkId::parse(given)
        && cell == registry.cluster().unwrap_or_default().tag()
        && registry.framework(id).is_some()
    {
        return Ok(id);
    }
    let named = |completed: bool| {
        let frameworks = registry.frameworks().filter(move |framework| framework.is_completed() == completed);
        frameworks.filter(|framework| framework.info.name == given).map(|framework| framework.id)
    };
    let live: Vec<FrameworkId> = named(false).take(2).collect();
    let found = if live.is_empty() { named(true).take(2).collect() } else { live };
    one("framework", ErrorReason::UnknownFramework, given, &found)
}

/// The agent with this id or host name.
pub(super) fn agent(registry: &Seen, given: &str) -> Result<AgentId, Problem> {
    if let Ok((cell, id)) = AgentId::parse(given)
        && cell == registry.cluster().unwrap_or_default().tag()
        && registry.agent(id).is_some()
    {
        return Ok(id);
    }
    if let Ok((_, id)) = AgentId::parse(given)
        && let Some(gone) = registry.gone_agent(id)
    {
        let since = proffer_records::text::time(gone.since.wall_ms);
        let what = format!("agent `{given}` is gone: an operator removed it at {since}");
        return Err(Problem::new(404, ErrorReason::AgentGone, what)
            .advice(proffer_records::advice(ErrorReason::AgentGone.name())));
    }
    let named = registry.agents().filter(|agent| agent.info.hostname == given).map(|agent| agent.id);
    one("agent", ErrorReason::UnknownAgent, given, &named.take(2).collect::<Vec<_>>())
}

/// The same, or the ID of a removed agent, whose volumes are still listed.
pub(super) fn agent_even_if_gone(registry: &Seen, given: &str) -> Result<AgentId, Problem> {
    let gone = AgentId::parse(given).ok().map(|(_, id)| id).filter(|id| registry.gone_agent(*id).is_some());
    gone.map_or_else(|| agent(registry, given), Ok)
}

fn one<I: Copy>(what: &str, reason: ErrorReason, given: &str, found: &[I]) -> Result<I, Problem> {
    let given: String = given.chars().take(100).collect();
    match found {
        [one] => Ok(*one),
        [] => Err(Problem::new(404, reason, format!("there is no {what} `{given}`"))),
        _ => {
            let problem =
                Problem::new(409, ErrorReason::Ambiguous, format!("several {what}s are named `{given}`"));
            Err(problem.advice("use the ID"))
        }
    }
}
