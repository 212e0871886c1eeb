//! What a simulated task does. Nothing is executed.

use std::time::Duration;

/// The behaviour of a task, unless it is killed or a fault ends it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Program {
    /// It keeps running, and its checks pass.
    Service,
    /// It exits.
    Exit {
        /// Its run time.
        after: Duration,
        /// Its exit code.
        code: i32,
    },
}

impl Program {
    /// Imitates `sleep SECONDS`, `true`, `false`, `echo` and `exit CODE`, also in a sequence after `sh -c`. A command
    /// with anything else is a service.
    pub fn of_command(argv: &[String]) -> Self {
        let script = match argv {
            [_, flag, script] if flag == "-c" => script.replace("&&", ";"),
            _ => argv.join(" "),
        };
        let mut after = Duration::ZERO;
        for command in script.split([';', '\n']) {
            let mut words = command.split_whitespace();
            let (name, argument) = (words.next().unwrap_or("true"), words.next().unwrap_or("0"));
            let seconds = || Duration::try_from_secs_f64(argument.parse().ok()?).ok();
            match (name.rsplit('/').next(), seconds(), argument.parse()) {
                (Some("true" | "echo"), ..) if !argv.is_empty() => {}
                (Some("sleep"), Some(seconds), _) => after = after.saturating_add(seconds),
                (Some("false"), ..) => return Self::Exit { after, code: 1 },
                (Some("exit"), _, Ok(code)) => return Self::Exit { after, code },
                _ => return Self::Service,
            }
        }
        Self::Exit { after, code: 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn simple_commands_are_imitated() {
        let of = |argv: &[&str]| {
            Program::of_command(&argv.iter().map(|word| word.to_string()).collect::<Vec<_>>())
        };
        let exit = |ms, code| Program::Exit { after: Duration::from_millis(ms), code };
        assert_eq!(of(&["/bin/sleep", "1.5"]), exit(1_500, 0));
        assert_eq!(of(&["sh", "-c", "echo a && sleep 2; exit 3"]), exit(2_000, 3));
        assert_eq!(of(&["false"]), exit(0, 1));
        for service in [&["nginx"][..], &["sleep", "infinity"], &["sh", "-c", "sleep 1; nginx"], &[]] {
            assert_eq!(of(service), Program::Service, "{service:?}");
        }
    }
}
