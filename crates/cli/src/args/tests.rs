//! What can be typed, and what is refused.

use proffer_types::TaskState;

use super::*;

fn parse(line: &str) -> Result<Cli, clap::Error> {
    Cli::try_parse_from(line.split_whitespace())
}

#[test]
fn the_command_line_is_consistent() {
    Cli::definition().debug_assert();
}

#[test]
fn run_takes_a_command_with_its_own_flags() {
    let cli = parse("proffer run --cpus 0.5 --array 1-3 --env A=b --env C=d -- sh -c --x").unwrap();
    let Verb::Run(run) = cli.verb else { panic!() };
    assert_eq!((run.cpus, run.mem, run.array), (500, 64 << 20, Some(3)));
    assert_eq!(run.command, ["sh", "-c", "--x"]);
    assert_eq!(run.env, [("A".into(), "b".into()), ("C".into(), "d".into())]);
    let cli = parse("proffer --master a:1,b:2 run echo -n").unwrap();
    assert_eq!(cli.masters(), ["a:1", "b:2"]);
    let Verb::Run(run) = cli.verb else { panic!() };
    assert_eq!(run.command, ["echo", "-n"]);
}

#[test]
fn exec_leaves_the_command_its_flags() {
    let cli = parse("proffer task exec -it web -- sh -c --x").unwrap();
    let Verb::Task(TaskVerb::Exec(exec)) = cli.verb else { panic!() };
    assert_eq!((exec.program.interactive, exec.program.tty, exec.task.task.as_str()), (true, true, "web"));
    assert_eq!(exec.program.command, ["sh", "-c", "--x"]);
    assert!(parse("proffer task exec web").is_err());
}

#[test]
fn what_hands_type_out_of_habit_works() {
    let verb = |line: &str| parse(line).unwrap_or_else(|error| panic!("{line}: {error}")).verb;
    let Verb::Run(run) = verb("proffer run -d -e K=V -it -m 1G sleep 60") else { panic!() };
    assert_eq!((run.detach, run.interactive, run.tty, run.mem), (true, true, true, 1 << 30));
    assert_eq!((run.env, run.command), (vec![("K".into(), "V".into())], vec!["sleep".into(), "60".into()]));
    let Verb::Logs(logs) = verb("proffer logs --tail 5 -f web") else { panic!() };
    assert_eq!((logs.output.tail, logs.output.follow, logs.task.task.as_str()), (Some(5), true, "web"));
    let Verb::Exec(exec) = verb("proffer exec -it -e A=b -w data web sh -c x") else { panic!() };
    assert_eq!((exec.program.workdir.as_deref(), exec.program.command.len()), (Some("data"), 3));
    let Verb::Kill(kill) = verb("proffer kill web db") else { panic!() };
    assert_eq!(kill.task.len(), 2);
    assert!(matches!(verb("proffer ps -a"), Verb::Ps(PsArgs { all: true, .. })));
    assert!(matches!(verb("proffer version"), Verb::Version));
    assert_eq!(parse("proffer task ls --json").unwrap().format(), Format::Json);
    let masters = parse("proffer --master=http://m1:6000/,m2 status").unwrap().masters();
    assert_eq!(masters, ["m1:6000", "m2:5050"]);
}

#[test]
fn an_empty_variable_in_the_place_of_a_name_is_refused() {
    for words in [
        &["task", "kill", ""][..],
        &["task", "kill", "web", ""],
        &["kill", "fw_7f3a_1c/"],
        &["kill", "/web"],
        &["framework", "teardown", ""],
        &["task", "list", "--framework", ""],
        &["top", "--agent", " "],
        &["cp", "x", ":y"],
        &["--master", "", "status"],
    ] {
        let error = Cli::try_parse_from([&["proffer"], words].concat()).expect_err("it is refused");
        assert_eq!(error.exit_code(), 2, "{words:?}: {error}");
    }
}

#[test]
fn usage_errors_are_code_2() {
    for line in [
        "proffer run",
        "proffer run --cpus x -- a",
        "proffer run --gpus 0.5 -- a",
        "proffer run --cap-add IPC_LOCK -- a",
        "proffer run --device /etc/passwd -- a",
        "proffer task list --state RUNING",
        "proffer --master no/where status",
        "proffer --json -o table status",
        "proffer run -i -- sh",
        "proffer run -it --array 1-2 -- sh",
        "proffer dev --masters 2",
        "proffer nonsense",
        "proffer top --interval 10ms",
        "proffer task cp :a b",
        "proffer completions tcsh",
    ] {
        assert_eq!(parse(line).unwrap_err().exit_code(), 2, "{line}");
    }
}

#[test]
fn states_are_found_in_any_case() {
    assert_eq!(task_state("running"), Ok(TaskState::Running));
    assert!(task_state("RUNING").unwrap_err().contains("RUNNING"));
}

#[test]
fn a_join_token_is_for_agents_or_masters() {
    use access::{AuthVerb, JoinTokenArgs};

    let read = |line: &str| -> Result<(Vec<String>, JoinTokenArgs), clap::Error> {
        let words = access::with_kind_of_node(line.split_whitespace().map(Into::into));
        let cli = Cli::try_parse_from(words)?;
        let masters = cli.masters();
        let Verb::Auth(AuthVerb::JoinToken(args)) = cli.verb else { panic!("{line}") };
        Ok((masters, args))
    };
    let (masters, args) =
        read("proffer --master m:1 auth join-token --master --uses 2").expect("for masters");
    assert_eq!((masters, args.for_master, args.uses), (vec!["m:1".into()], true, Some(2)));
    let (masters, args) = read("proffer auth join-token --agent --master m:2").expect("an address");
    assert_eq!((masters, args.agent, args.for_master), (vec!["m:2".into()], true, false));
    assert!(read("proffer auth join-token --master").expect("the last word").1.for_master);
    for wrong in ["", " --agent --master", " --agent --ttl 0s", " --agent --uses 0"] {
        let error = read(&format!("proffer auth join-token{wrong}")).expect_err(wrong);
        assert_eq!(error.exit_code(), 2, "{wrong}");
    }
}

#[test]
fn what_is_granted_and_stored_is_named_strictly() {
    use access::SecretVerb;

    let Verb::Secret(SecretVerb::Put { secret }) = parse("proffer secret put eng/web/db").unwrap().verb
    else {
        panic!()
    };
    assert_eq!((secret.role.as_str(), secret.name.as_str()), ("eng/web", "db"));
    for wrong in [
        "proffer secret put db",
        "proffer secret put eng/",
        "proffer secret put /db",
        "proffer auth can-i task.eat",
        "proffer auth token create ci --grant root:/",
        "proffer auth token create ci --from 10.0.0.0/33",
        "proffer auth token create ci --as-user www-data",
        "proffer join 10.0.0.1",
        "proffer join 10.0.0.1 pfj_x --token-file f",
        "proffer join 10.0.0.1 pfj_x --work-dir relative",
        "proffer init --advertise a:1,b:2",
    ] {
        assert_eq!(parse(wrong).map(|cli| cli.verb).expect_err(wrong).exit_code(), 2, "{wrong}");
    }
}

/// Appends a table row for each command below `parent`, in the order of `--help`.
fn index_rows(parent: &clap::Command, prefix: &str, rows: &mut Vec<String>) {
    for command in parent.get_subcommands().filter(|it| !it.is_hide_set()) {
        let name = format!("{prefix} {}", command.get_name());
        let about = command.get_about().map(ToString::to_string).unwrap_or_default().replace('|', "\\|");
        let emphasis = if command.has_subcommands() { "**" } else { "" };
        rows.push(format!("| {emphasis}`{name}`{emphasis} | {about} |\n"));
        index_rows(command, &name, rows);
    }
}

#[test]
fn command_index_matches_the_help() {
    const HEADER: &str = "| Command | Description |\n|---|---|\n";
    let path = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/commands.md");
    let page = std::fs::read_to_string(path).expect("the page");
    let (introduction, listed) = page.split_once(HEADER).expect("the table");
    let mut rows = Vec::new();
    index_rows(&Cli::definition(), "proffer", &mut rows);
    let table = rows.concat();
    if std::env::var_os("PROFFER_BLESS").is_some() {
        std::fs::write(path, format!("{introduction}{HEADER}{table}")).expect("written");
    } else {
        assert!(listed == table, "run `PROFFER_BLESS=1 cargo test -p proffer-cli --lib command_index`");
    }
}
