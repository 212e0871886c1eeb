//! A Compose file that arrives without its directory, as in the dashboard.

use std::path::Path;

use crate::{Entry, Host, Input, Project, Refusals, Source, translate};

/// Stands for the project's directory. Nothing is read from it.
const DIRECTORY: &str = "/pasted-project";
const NO_FILES: &str = "the dashboard has no access to your files";

/// A project that consists of one Compose file and its `.env`.
#[derive(Clone, Debug)]
pub struct Pasted {
    pub input: Input,
    variables: String,
}

impl Pasted {
    pub fn new(project: &str, file: &str, variables: &str) -> Self {
        let input = Input {
            files: vec![Source { name: "compose.yaml".into(), bytes: file.into() }],
            directory: DIRECTORY.into(),
            project: Some(project.into()),
            ..Input::default()
        };
        Self { input, variables: variables.into() }
    }

    /// The command that deploys the same project with its files.
    pub fn command(&self) -> String {
        format!(
            "proffer service add compose.yaml --project {}",
            self.input.project.as_deref().unwrap_or_default()
        )
    }

    /// # Errors
    /// Those of [`translate`], and each use of a local path.
    pub fn translate(&self) -> Result<Project, Refusals> {
        translate(&self.input, self).map_err(|mut refusals| {
            for problem in &mut refusals.0 {
                // The usual remedies are about paths and permissions.
                if let Some((cause, _)) = problem.message.split_once(NO_FILES) {
                    problem.message = format!("{cause}{NO_FILES}; run `{}`", self.command());
                }
            }
            refusals
        })
    }
}

/// Other paths are errors and not missing, because a missing directory would be mounted empty.
impl Host for Pasted {
    fn variable(&self, name: &str) -> Option<String> {
        // Otherwise `$PWD/data` and `~/data` would be the agent's `/data`.
        matches!(name, "PWD" | "HOME").then(|| DIRECTORY.into())
    }

    fn open(&self, path: &Path) -> Result<Entry, String> {
        if path == Path::new(DIRECTORY).join(".env") {
            Ok(Entry::File(self.variables.clone().into()))
        } else {
            Err(NO_FILES.into())
        }
    }

    fn is_link(&self, _: &Path) -> bool {
        false
    }

    fn fingerprint(&self, _: &Path) -> Result<Option<String>, String> {
        Err(NO_FILES.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn pasted(key: &str) -> Result<Project, Refusals> {
        Pasted::new(
            "eng/shop",
            &format!("services:\r\n  web:\r\n    image: a:$TAG\r\n    {key}"),
            "TAG=7\r\n",
        )
        .translate()
    }

    #[test]
    fn the_variables_are_the_env_file() {
        let app = pasted("env_file: .env").unwrap().definition()["apps"][0].take();
        assert!(app["container"]["docker"]["image"] == "a:7" && app["env"]["TAG"] == "7", "{app}");
    }

    #[test]
    fn local_paths_are_refused_with_the_command() {
        for key in [
            "env_file: web.env",
            "volumes: [./a:/a]",
            "volumes: [./a:/a:ro]",
            "volumes: [$PWD/a:/a]",
            "volumes: [~/a:/a]",
            "extends: {file: base.yaml, service: a}",
        ] {
            let Refusals(all) = pasted(key).expect_err(key);
            assert!(all.iter().any(|it| it.message.ends_with("compose.yaml --project eng/shop`")), "{all:?}");
        }
    }
}
