//! `--agent-flag`: flags that `proffer dev` passes to every agent.

use crate::fail::{Code, Failure};
use crate::render::text::clean;

/// Flags that `dev` must control, each with what to do instead.
const RESERVED: [(&str, &str); 7] = [
    ("--masters", "use `proffer dev --masters` and `--port`"),
    ("--listen", "use `proffer dev --port`"),
    ("--work-dir", "use `proffer dev --dir`"),
    ("--runtime-dir", "use `proffer dev --dir`"),
    ("--containerizer", "use `proffer dev --containerizer`"),
    ("--clean-up", "omit it: `proffer dev` cleans up when it stops"),
    ("--shut-down", "omit it: `proffer dev` stops its tasks when it stops"),
];

/// Arguments for the agents. The agent itself reports unknown flags and invalid values.
#[derive(Clone, Debug, serde::Deserialize, serde::Serialize)]
pub(super) struct AgentFlags(Vec<String>);

impl AgentFlags {
    /// Accepts `--name=VALUE`, `--name VALUE` in one word or two, and `--name`.
    pub(super) fn new(given: &[String]) -> Result<Self, Failure> {
        let mut args: Vec<String> = Vec::new();
        for word in given {
            let takes_value = args.last().is_some_and(|last| last.starts_with("--") && !last.contains('='));
            if !word.starts_with("--") && !takes_value {
                let what = format!("--agent-flag `{}` is not a flag", clean(word));
                return Err(Failure::new(Code::Usage, what).next("write --agent-flag=--NAME=VALUE"));
            }
            if let Some((flag, next)) = RESERVED.iter().find(|(flag, _)| *flag == name(word)) {
                let what = format!("--agent-flag cannot set {flag}, because `proffer dev` sets it");
                return Err(Failure::new(Code::Usage, what).next(*next));
            }
            args.push(match word[name(word).len()..].strip_prefix(' ').filter(|_| word.starts_with("--")) {
                Some(value) => format!("{}={}", name(word), value.trim_start()),
                None => word.clone(),
            });
        }
        Ok(Self(args))
    }

    /// The same flags without `flag` and its value.
    pub(super) fn without(&self, flag: &str) -> Self {
        let flags = self.0.chunk_by(|_, next| !next.starts_with("--"));
        Self(flags.filter(|words| name(&words[0]) != flag).flatten().cloned().collect())
    }

    /// `defaults`, which are pairs of flag and value, without those that are overridden; then these flags.
    pub(super) fn over(&self, defaults: &[String]) -> Vec<String> {
        let kept = defaults.chunks(2).filter(|pair| !self.0.iter().any(|word| name(word) == pair[0]));
        kept.flatten().chain(&self.0).cloned().collect()
    }
}

fn name(word: &str) -> &str {
    word.split(['=', ' ']).next().unwrap_or(word)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(list: &[&str]) -> Vec<String> {
        list.iter().map(|word| (*word).to_owned()).collect()
    }

    #[test]
    fn flags_override_defaults_in_every_spelling() {
        let defaults = words(&["--resources", "cpus:1", "--hostname", "agent-1"]);
        let args =
            |given: &[&str]| AgentFlags::new(&words(given)).map(|flags| flags.over(&defaults).join("|"));
        for given in ["--resources=cpus:2", "--resources cpus:2"] {
            assert_eq!(args(&[given]).unwrap(), "--hostname|agent-1|--resources=cpus:2");
        }
        assert_eq!(args(&["--resources", "cpus:2"]).unwrap(), "--hostname|agent-1|--resources|cpus:2");
        assert!(args(&["--attributes=a:b c"]).unwrap().ends_with("agent-1|--attributes=a:b c"));
        for wrong in ["resources=cpus:2", "", "--work-dir=/x", "--clean-up"] {
            assert!(args(&[wrong]).is_err(), "{wrong}");
        }
    }
}
