//! `man-pages DIR`: writes the man pages of all programs, and the completions of the daemons, below DIR, which stands
//! for `/usr/share`. They are made from the definitions that `--help` prints. `cargo xtask dist` calls this.
//!
//! `man-pages completions SHELL` stands in for `proffer completions`, whose program may be for another architecture.

use std::fs::{self, File};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use anyhow::{Context, Result};
use clap::{Command, CommandFactory};
use clap_complete::Shell;
use clap_mangen::Man;

/// Programs that are called like a verb.
const DAEMONS: [&str; 3] = ["master", "agent", "executor"];
/// The manual's section for daemons.
const SECTION: &str = "8";

fn main() -> Result<ExitCode> {
    let dir = std::env::args_os().nth(1).map(PathBuf::from).context("usage: man-pages DIR")?;
    if dir == Path::new("completions") {
        return Ok(proffer_cli::main());
    }
    let pages = make(&dir, "man/man1")?;
    // `proffer agent` and `proffer-agent` have pages of the same name.
    let proffer = DAEMONS.into_iter().fold(proffer_cli::command(), |command, daemon| {
        let see = format!("For the daemon, see proffer-{daemon}({SECTION}): man {SECTION} proffer-{daemon}");
        command.mut_subcommand(daemon, |verb| verb.after_help(see))
    });
    clap_mangen::generate_to(proffer, &pages).context("write the man pages of proffer")?;
    let daemons = [
        proffer_master::config::Flags::command(),
        proffer_agent::config::Flags::command(),
        proffer_executor::config::Config::command(),
        proffer_services::config::Flags::command(),
    ];
    daemons.into_iter().try_for_each(|command| daemon(&dir, command))?;
    Ok(ExitCode::SUCCESS)
}

fn daemon(dir: &Path, mut command: Command) -> Result<()> {
    let name = command.get_name().to_owned();
    let page = make(dir, "man/man8")?.join(format!("{name}.{SECTION}"));
    let mut file = File::create(&page).with_context(|| format!("create {}", page.display()))?;
    Man::new(command.clone())
        .section(SECTION)
        .render(&mut file)
        .with_context(|| page.display().to_string())?;
    for (shell, place) in [
        (Shell::Bash, format!("bash-completion/completions/{name}")),
        (Shell::Zsh, format!("zsh/vendor-completions/_{name}")),
        (Shell::Fish, format!("fish/vendor_completions.d/{name}.fish")),
    ] {
        let path = dir.join(&place);
        make(dir, Path::new(&place).parent().context("a file in a directory")?)?;
        let mut file = File::create(&path).with_context(|| format!("create {}", path.display()))?;
        clap_complete::generate(shell, &mut command, &name, &mut file);
    }
    Ok(())
}

fn make(dir: &Path, below: impl AsRef<Path>) -> Result<PathBuf> {
    let made = dir.join(below);
    fs::create_dir_all(&made).with_context(|| format!("create {}", made.display()))?;
    Ok(made)
}
