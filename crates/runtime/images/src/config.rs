//! How an image wants to be started, and what a task changes of that.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::document::field;

/// What a container gets if neither image nor task sets it; Docker's.
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
/// The first real-time signal that programs can use; the C library keeps two.
const SIGRTMIN: i32 = 34;
const SIGNAL_MAX: i32 = 64;
/// Signals by number, from 1 on, as on every processor that runs proffer.
const SIGNALS: [&str; 31] = [
    "HUP", "INT", "QUIT", "ILL", "TRAP", "ABRT", "BUS", "FPE", "KILL", "USR1", "SEGV", "USR2", "PIPE",
    "ALRM", "TERM", "STKFLT", "CHLD", "CONT", "STOP", "TSTP", "TTIN", "TTOU", "URG", "XCPU", "XFSZ",
    "VTALRM", "PROF", "WINCH", "IO", "PWR", "SYS",
];

/// How an image wants to be started.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Config {
    /// The beginning of the command.
    pub entrypoint: Vec<String>,
    /// What follows the entrypoint, unless the task has arguments of its own.
    pub cmd: Vec<String>,
    /// In the image's order.
    pub env: Vec<(String, String)>,
    /// As in [`User::find`](crate::User::find). Empty: root.
    pub user: String,
    /// Empty: `/`.
    pub working_dir: String,
    /// The signal that ends it cleanly, as in `SIGINT`, `15` or `SIGRTMIN+3`. Empty: `SIGTERM`.
    pub stop_signal: String,
    /// On which it may listen, as in `8080/tcp`.
    pub exposed_ports: Vec<String>,
    /// Directories with data that should outlive the container.
    pub volumes: Vec<String>,
    /// Docker's `Healthcheck` object as JSON, or empty. `None` if an earlier release stored the image.
    pub health_check: Option<String>,
    pub labels: BTreeMap<String, String>,
}

/// What a task says instead of its image.
#[derive(Clone, Debug, Default)]
pub struct Overrides {
    /// Replaces the image's entrypoint, and drops its `cmd`. An empty list removes the entrypoint.
    pub entrypoint: Option<Vec<String>>,
    /// Follow the entrypoint instead of the image's `cmd`. Empty: the image's.
    pub args: Vec<String>,
    /// Added to the image's variables; one of the same name replaces it.
    pub env: Vec<(String, String)>,
    pub user: Option<String>,
    pub working_dir: Option<String>,
    pub stop_signal: Option<String>,
}

/// What to start, from an image's and a task's wishes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Process {
    /// Never empty.
    pub argv: Vec<String>,
    /// Each name once. There is a `PATH`.
    pub env: Vec<(String, String)>,
    /// For [`Image::user`](crate::Image::user).
    pub user: String,
    /// An absolute path in the image, which need not exist.
    pub working_dir: String,
    /// A signal's number.
    pub stop_signal: i32,
}

/// Why image and task together give nothing that could be started.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProcessError {
    #[error("the image has neither entrypoint nor command; specify a command")]
    NoCommand,
    #[error(
        "{0:?} is not a valid stop signal; use a name such as SIGINT, or a number from 1 to {SIGNAL_MAX}"
    )]
    Signal(String),
}

impl Config {
    /// Reads the `config` object of an image's configuration as Docker does: any field may be missing or null, and a list
    /// of one string may be that string.
    ///
    /// # Errors
    /// The name of a field that has another type.
    pub(crate) fn new(config: &Value) -> Result<Self, &'static str> {
        let text = |value: &Value, name| match value {
            Value::Null => Ok(String::new()),
            Value::String(text) => Ok(text.clone()),
            Value::Number(number) => Ok(number.to_string()),
            _ => Err(name),
        };
        let one = |name: &'static str| text(field(config, name), name);
        let list = |name: &'static str| match field(config, name) {
            Value::Null => Ok(Vec::new()),
            Value::Array(items) => items.iter().map(|item| text(item, name)).collect(),
            single => text(single, name).map(|text| vec![text]),
        };
        let set = |name: &'static str| {
            let keys = field(config, name).as_object().map(|set| set.keys().cloned().collect());
            let mut names: Vec<String> = keys.map_or_else(|| list(name), Ok)?;
            names.sort();
            Ok::<_, &'static str>(names)
        };
        let variables = list("Env")?;
        let variables = variables.iter().map(|text| text.split_once('=').unwrap_or((text, "")));
        let labels = field(config, "Labels").as_object().into_iter().flatten();
        Ok(Self {
            entrypoint: list("Entrypoint")?,
            cmd: list("Cmd")?,
            env: variables.filter(|(name, _)| !name.is_empty()).map(owned).collect(),
            user: one("User")?,
            working_dir: one("WorkingDir")?,
            stop_signal: one("StopSignal")?,
            exposed_ports: set("ExposedPorts")?,
            volumes: set("Volumes")?,
            health_check: Some(
                Some(field(config, "Healthcheck"))
                    .filter(|it| it.is_object())
                    .map(Value::to_string)
                    .unwrap_or_default(),
            ),
            labels: labels
                .map(|(name, value)| (name.clone(), text(value, "Labels").unwrap_or_default()))
                .collect(),
        })
    }

    /// Joins what the image wants with what a task says, as Docker does.
    ///
    /// # Errors
    /// If there is no command, or the stop signal is none.
    pub fn process(&self, task: &Overrides) -> Result<Process, ProcessError> {
        let (entrypoint, cmd) = match &task.entrypoint {
            // A command is written for its entrypoint.
            Some(entrypoint) => (entrypoint, [].as_slice()),
            None => (&self.entrypoint, self.cmd.as_slice()),
        };
        // `ENTRYPOINT [""]` is how a Dockerfile removes the entrypoint of its base image.
        let entrypoint = if *entrypoint == [""] { [].as_slice() } else { entrypoint.as_slice() };
        let args = if task.args.is_empty() { cmd } else { &task.args };
        let argv: Vec<String> = entrypoint.iter().chain(args).cloned().collect();
        if argv.is_empty() || argv == [""] {
            return Err(ProcessError::NoCommand);
        }

        let mut env: Vec<(String, String)> = vec![owned(("PATH", PATH))];
        for (name, value) in self.env.iter().chain(&task.env) {
            match env.iter_mut().find(|(known, _)| known == name) {
                Some((_, former)) => former.clone_from(value),
                None => env.push((name.clone(), value.clone())),
            }
        }

        let stop_signal = task.stop_signal.as_ref().unwrap_or(&self.stop_signal);
        let directory = task.working_dir.as_ref().unwrap_or(&self.working_dir);
        Ok(Process {
            argv,
            env,
            user: task.user.as_ref().unwrap_or(&self.user).clone(),
            working_dir: format!("/{}", directory.trim_start_matches('/')),
            stop_signal: signal(stop_signal).ok_or_else(|| ProcessError::Signal(stop_signal.clone()))?,
        })
    }
}

fn owned((name, value): (&str, &str)) -> (String, String) {
    (name.to_owned(), value.to_owned())
}

/// The number of a signal.
fn signal(text: &str) -> Option<i32> {
    if text.is_empty() {
        return signal("TERM");
    }
    if let Ok(number) = text.parse::<i32>() {
        return (1..=SIGNAL_MAX).contains(&number).then_some(number);
    }
    let name = text.to_ascii_uppercase();
    let name = match name.strip_prefix("SIG").unwrap_or(&name) {
        "IOT" => "ABRT",
        "CLD" => "CHLD",
        "POLL" => "IO",
        name => name,
    };
    if let Some(position) = SIGNALS.iter().position(|known| *known == name) {
        return i32::try_from(position + 1).ok();
    }
    let number = match (name.strip_prefix("RTMIN"), name.strip_prefix("RTMAX")) {
        (Some(""), _) => SIGRTMIN,
        (_, Some("")) => SIGNAL_MAX,
        (Some(more), _) => SIGRTMIN.checked_add(more.strip_prefix('+')?.parse().ok()?)?,
        (_, Some(less)) => SIGNAL_MAX.checked_sub(less.strip_prefix('-')?.parse().ok()?)?,
        (None, None) => return None,
    };
    (SIGRTMIN..=SIGNAL_MAX).contains(&number).then_some(number)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(str::to_owned).collect()
    }

    fn image() -> Config {
        Config {
            entrypoint: words("entry.sh"),
            cmd: words("server --quiet"),
            env: vec![owned(("LANG", "C")), owned(("PATH", "/opt/bin"))],
            user: "redis".to_owned(),
            working_dir: "/data".to_owned(),
            stop_signal: "SIGINT".to_owned(),
            ..Config::default()
        }
    }

    fn argv(image: &Config, entrypoint: Option<&str>, args: &str) -> Vec<String> {
        let task = Overrides { entrypoint: entrypoint.map(words), args: words(args), ..Overrides::default() };
        image.process(&task).expect("a command").argv
    }

    #[test]
    fn arguments_follow_the_entrypoint() {
        assert_eq!(argv(&image(), None, ""), words("entry.sh server --quiet"));
        assert_eq!(argv(&image(), None, "sh -c x"), words("entry.sh sh -c x"));
        assert_eq!(argv(&image(), Some("/bin/x"), ""), words("/bin/x"));
        assert_eq!(argv(&image(), Some(""), "/bin/x 1"), words("/bin/x 1"));
        assert_eq!(Config::default().process(&Overrides::default()), Err(ProcessError::NoCommand));
    }

    #[test]
    fn the_task_wins_by_name() {
        let task = Overrides {
            env: vec![owned(("LANG", "de")), owned(("A", "1")), owned(("A", "2"))],
            user: Some("7".to_owned()),
            working_dir: Some("srv".to_owned()),
            stop_signal: Some("SIGRTMIN+3".to_owned()),
            ..Overrides::default()
        };
        let process = image().process(&task).expect("a command");
        let env = [("PATH", "/opt/bin"), ("LANG", "de"), ("A", "2")].map(owned);
        assert_eq!(process.env, env);
        assert_eq!((process.user.as_str(), process.working_dir.as_str()), ("7", "/srv"));
        assert_eq!(process.stop_signal, 37);
        let process = image().process(&Overrides::default()).expect("a command");
        assert_eq!((process.user.as_str(), process.working_dir.as_str()), ("redis", "/data"));
        assert_eq!(process.stop_signal, 2);
    }

    #[test]
    fn signals_have_names_and_numbers() {
        for (text, number) in
            [("", 15), ("SIGTERM", 15), ("quit", 3), ("SIGSYS", 31), ("9", 9), ("SIGRTMAX-2", 62)]
        {
            assert_eq!(signal(text), Some(number), "{text}");
        }
        for text in
            ["0", "65", "SIGNOTHING", "SIGRTMIN+99", "SIGRTMIN+2147483647", "SIGRTMIN3", "RTMAX--9", "-9"]
        {
            assert_eq!(signal(text), None, "{text}");
        }
        // The numbers are the kernel's.
        assert_eq!(signal("SIGCHLD"), Some(rustix::process::Signal::CHILD.as_raw()));
        assert_eq!(signal("SIGPWR"), Some(rustix::process::Signal::POWER.as_raw()));
    }
}
