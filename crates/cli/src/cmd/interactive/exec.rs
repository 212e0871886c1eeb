//! `proffer task exec`

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use proffer_client::interactive::{Command, ExecEnd, ExecEvent, ExecHand, ExecOutput};
use proffer_types::{FrameworkId, TaskId, TaskState};
use tokio::time::{Instant, sleep};

use super::terminal::{self, Heard, Raw, Signals};
use super::{keyboard, once_running};
use crate::args::{ExecArgs, ProgramArgs};
use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::ids::Use;
use crate::render::{tell, text};

/// After so many interrupts the user wants to leave, not to signal the program.
const SIGNALS_MAX: u32 = 3;
/// SIGINT, as in 128 + 2.
const INTERRUPTED: u8 = 130;
/// How long the end of a task that is being killed may take.
const END_PATIENCE: Duration = Duration::from_secs(3);
/// The same for a task that nobody kills.
const RUNNING_PATIENCE: Duration = Duration::from_millis(500);

pub(crate) async fn exec(cluster: &Cluster, args: ExecArgs) -> Result<u8, Failure> {
    let (framework, task) =
        crate::target::find(cluster, &args.task, Use::Change).await?.task(cluster).await?;
    run(cluster, framework, task, args.program).await
}

/// Runs a program in a task, and returns its exit code.
pub(crate) async fn run(
    cluster: &Cluster,
    framework: FrameworkId,
    task: TaskId,
    args: ProgramArgs,
) -> Result<u8, Failure> {
    let name = text::clean(&format!("{}/{task}", framework.text(cluster.cell())));
    let keyboard = args.interactive && terminal::has_keyboard();
    if args.tty && args.interactive {
        keyboard::check("leave -t out to pipe input in, or -i for a terminal without input")?;
    }
    let mut env: std::collections::BTreeMap<String, String> = args.env.into_iter().collect();
    if args.tty
        && let Ok(term) = std::env::var("TERM")
    {
        env.entry("TERM".into()).or_insert(term);
    }
    let user = args.user.unwrap_or_default();
    let command = Command {
        argv: args.command,
        env,
        working_directory: args.workdir.unwrap_or_default(),
        terminal: args.tty.then(terminal::size),
    };
    // Before the program is started, so that no Ctrl-C is missed.
    let mut signals = Signals::new()?;
    let (hand, output) = tokio::select! {
        begun = once_running(cluster, framework, &task, async || {
            cluster.admin.exec_as(framework, &task, command.clone(), &user).await
        }) => begun?,
        heard = interrupted(&mut signals) => return Ok(heard),
    };
    if args.tty {
        // It may have changed since it was asked for.
        hand.resize(terminal::size()).await;
    }
    let raw = if keyboard && args.tty { Some(Raw::enter()?) } else { None };
    let feeding = tokio::spawn(feed(hand.clone(), args.interactive));
    let end = talk(&hand, output, &mut signals, args.tty).await;
    feeding.abort();
    drop(raw);
    match end? {
        Some((end, started)) => verdict(cluster, framework, &task, &name, &end, started).await,
        None => Ok(INTERRUPTED),
    }
}

/// The exit code of the first signal that means to give up.
pub(crate) async fn interrupted(signals: &mut Signals) -> u8 {
    loop {
        if let Heard::Signal(number @ (1 | 2 | 3 | 15)) = signals.next().await {
            return 128 + u8::try_from(number).unwrap_or(0);
        }
    }
}

/// Passes standard input on, and its end.
async fn feed(hand: ExecHand, interactive: bool) {
    if interactive {
        let mut input = terminal::input();
        while let Some(piece) = input.recv().await {
            if !hand.input(piece).await {
                return;
            }
        }
    }
    hand.end_input().await;
}

/// Passes signals on while the program runs; `None` if the user interrupts more than [`SIGNALS_MAX`] times.
async fn talk(
    hand: &ExecHand,
    output: ExecOutput,
    signals: &mut Signals,
    tty: bool,
) -> Result<Option<(ExecEnd, bool)>, Failure> {
    let mut interrupts = 0;
    // On a worker of its own: writing to a pipe that nobody reads blocks.
    let mut showing = tokio::spawn(show(output));
    loop {
        tokio::select! {
            shown = &mut showing => {
                let died = |died| Failure::new(Code::Failed, format!("show output: {died}"));
                return shown.map_err(died)?.map(Some);
            }
            heard = signals.next() => match heard {
                Heard::Window if tty => drop(hand.resize(terminal::size()).await),
                Heard::Window => {}
                Heard::Signal(number) => {
                    interrupts += u32::from(matches!(number, 1 | 2 | 15));
                    if interrupts > SIGNALS_MAX {
                        return Ok(None);
                    }
                    hand.signal(number).await;
                }
            },
        }
    }
}

/// Prints the program's output. Returns its end, and whether it was started.
async fn show(mut output: ExecOutput) -> Result<(ExecEnd, bool), Failure> {
    let mut started = false;
    while let Some(event) = output.next().await? {
        match event {
            ExecEvent::Started => started = true,
            ExecEvent::Stdout(bytes) => print(bytes, false).await?,
            ExecEvent::Stderr(bytes) => print(bytes, true).await?,
            ExecEvent::End(end) => return Ok((end, started)),
        }
    }
    Err(Failure::new(Code::Unavailable, "the connection closed while the command was running"))
}

/// Writes to our own output, off the thread that listens.
pub(super) async fn print(bytes: Bytes, stderr: bool) -> Result<(), Failure> {
    let wrote = tokio::task::spawn_blocking(move || {
        if stderr {
            return std::io::stderr().lock().write_all(&bytes);
        }
        let mut stdout = std::io::stdout().lock();
        stdout.write_all(&bytes).and_then(|()| stdout.flush())
    });
    match wrote.await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(error)) => Err(Failure::new(Code::Failed, format!("cannot write output: {error}"))),
        Err(died) => Err(Failure::new(Code::Failed, format!("cannot write output: {died}"))),
    }
}

/// The program's exit code, or 128 + n after signal n. Prints why, if the task ended and the program with it.
async fn verdict(
    cluster: &Cluster,
    framework: FrameworkId,
    task: &TaskId,
    name: &str,
    end: &ExecEnd,
    started: bool,
) -> Result<u8, Failure> {
    if !end.message.is_empty() {
        let code = unstarted(end.exit_code, started);
        let what = format!("run a command in task {name}: {}", text::clean(&end.message));
        return Err(Failure::new(code, what));
    }
    if let Some(code) = end.exit_code {
        return Ok(u8::try_from(code).unwrap_or(1));
    }
    let signal = end.signal.and_then(|signal| u8::try_from(signal).ok()).unwrap_or(0);
    // The end of a task kills every program in it.
    if signal == 9
        && let Some(state) = ended(cluster, framework, task).await
    {
        tell!("proffer: task {name} has ended ({state}), and the program with it");
    }
    Ok(128_u8.saturating_add(signal))
}

/// The code for a program that did not run to its end. 125 to 127 tell one that could not be started from one that
/// returned 1, as in sh and env(1).
fn unstarted(exit_code: Option<i32>, started: bool) -> Code {
    match exit_code {
        Some(126) => Code::NotExecutable,
        Some(127) => Code::NoProgram,
        _ if started => Code::Failed,
        _ => Code::NotStarted,
    }
}

/// The state of a task that has ended or is about to: its end is reported once all its processes are gone.
async fn ended(cluster: &Cluster, framework: FrameworkId, task: &TaskId) -> Option<&'static str> {
    let began = Instant::now();
    loop {
        let row = cluster.admin.task(framework, task).await.ok()?;
        let state = row.status.state;
        if state.is_terminal() {
            return Some(state.name());
        }
        // A task that keeps running is not the reason.
        let patience =
            if state == TaskState::Killing || row.kill_ordered { END_PATIENCE } else { RUNNING_PATIENCE };
        if began.elapsed() > patience {
            return None;
        }
        sleep(Duration::from_millis(50)).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_could_not_be_started_has_codes_of_its_own() {
        let code = |exit_code, started| unstarted(exit_code, started).number();
        assert_eq!([code(None, false), code(Some(126), false), code(Some(127), false)], [125, 126, 127]);
        assert_eq!(code(None, true), 1, "it ran, and was lost");
    }
}
