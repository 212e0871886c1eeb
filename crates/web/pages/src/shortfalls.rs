//! What each agent lacks for a task of a service or a job.

use proffer_marathon::status::Shortfall;

use crate::format::things;

const AGENTS_MAX: usize = 20;

pub(crate) struct Shortfalls<'a> {
    pub(crate) agents: Vec<(&'a str, &'a [String])>,
    pub(crate) more: String,
    pub(crate) advice: &'a str,
}

impl<'a> Shortfalls<'a> {
    /// `unlisted` further agents are not among `agents`.
    pub(crate) fn new(agents: &'a [Shortfall], unlisted: u32, advice: Option<&'a str>) -> Self {
        let more = u64::from(unlisted) + agents.len().saturating_sub(AGENTS_MAX) as u64;
        Self {
            agents: Vec::from_iter(
                agents.iter().take(AGENTS_MAX).map(|it| (it.host.as_str(), it.short.as_slice())),
            ),
            more: if more == 0 { String::new() } else { things(more, "more agent") },
            advice: advice.unwrap_or_default(),
        }
    }
}
