//! `proffer job create`: the flags of `run` as a Metronome job.

use proffer_marathon::labels;
use serde_json::{Value, json};

use crate::args::RunArgs;
use crate::args::job::{Concurrency, CreateArgs};
use crate::cmd::service::run::{app, refuse};
use crate::fail::Failure;

/// The job that the arguments describe.
pub(super) fn definition(args: &CreateArgs) -> Result<Value, Failure> {
    let run = &args.run;
    refuse_unsupported(run)?;
    let mut app = app(run, None)?;
    let mut labels = app["labels"].take();
    let text = |number: Option<u32>| number.map(|number| number.to_string());
    for (name, value) in [
        (labels::ARRAY, text(run.array)),
        (labels::PARALLELISM, text(args.parallelism)),
        (labels::GANG, text(args.gang)),
        (labels::RETRIES, text(run.retries.filter(|retries| *retries > 0))),
        (labels::PRIORITY, args.priority.map(|it| it.to_string())),
        (labels::MAX_FAILURES, text(args.max_failures)),
        (labels::REVOCABLE, run.revocable.then(|| "true".into())),
        (labels::ROLE, app["role"].as_str().map(str::to_owned)),
        (labels::TIMEOUT, args.timeout.clone()),
        (labels::REPLACE, (args.concurrency == Concurrency::Replace).then(|| "true".into())),
    ] {
        if let Some(value) = value {
            labels[name] = value.into();
        }
    }
    for mount in crate::parse::Mounted::split(&run.volume).1 {
        let mount = proffer_marathon::VolumeMount {
            path: mount.path,
            volume: mount.volume.to_string(),
            read_only: !mount.writable,
            ..Default::default()
        };
        let (key, value) = mount.label();
        labels[key] = value.into();
    }
    let policy = if args.concurrency == Concurrency::Allow { "ALLOW" } else { "FORBID" };
    let schedules = args.cron.iter().zip(1..).map(|(cron, number)| {
        let id = if number == 1 { "default".into() } else { format!("default-{number}") };
        json!({"id": id, "cron": cron, "timezone": args.timezone, "concurrencyPolicy": policy})
    });
    let mut spec = run_of(&app);
    if let Some(time) = &args.run.give_up_after {
        spec["restart"]["giveUpAfter"] = time.as_str().into();
    }
    Ok(without_empty(json!({
        "id": args.id,
        "labels": labels,
        "run": spec,
        "schedules": Value::from_iter(schedules),
        "dependencies": Value::from_iter(args.after.iter().map(|id| json!({"id": id}))),
    })))
}

fn refuse_unsupported(run: &RunArgs) -> Result<(), Failure> {
    let no_ports = "a gang's rank 0 gets MASTER_PORT; for a server, use `proffer service run`";
    let own = [
        (run.name.is_some(), "--name", "the job's id is the first argument"),
        (run.detach, "--detach", "a job always runs in the background"),
        (run.tty, "--tty", "use `proffer exec -it TASK` once it runs"),
        (run.ports.is_some(), "--ports", no_ports),
        (!run.publish.is_empty(), "--publish", no_ports),
        (
            run.shm_size.is_some() && run.image.is_none(),
            "--shm-size without --image",
            "omit it: the default is half of the node's memory",
        ),
        (
            run.download.iter().any(|file| !file.path.is_empty()),
            "--download with path",
            "move the file in the command",
        ),
    ];
    refuse("job", run, &own)
}

/// The `run` of a job whose tasks are like those of this Marathon app.
fn run_of(app: &Value) -> Value {
    let each = |key: &str, item: fn(&Value) -> Value| {
        Value::from_iter(app[key].as_array().into_iter().flatten().map(item))
    };
    let constraints = each("constraints", |words| {
        let operator = if words[1] == "CLUSTER" { json!("IS") } else { words[1].clone() };
        json!({"attribute": words[0], "operator": operator, "value": words[2]})
    });
    let artifacts = each(
        "fetch",
        |file| json!({"uri": file["uri"], "extract": file["extract"], "executable": file["executable"]}),
    );
    let container = &app["container"];
    let mut run = json!({
        "artifacts": artifacts,
        "volumes": container["volumes"],
        "placement": without_empty(json!({"constraints": constraints})),
    });
    for key in ["cpus", "mem", "disk", "gpus", "cmd", "args", "user", "env", "secrets", "networks"] {
        run[key] = app[key].clone();
    }
    let docker = &container["docker"];
    // Only `docker` has parameters, and only `ucr` has an init process.
    if container["type"] == "DOCKER" || docker["parameters"].get(0).is_some() {
        run["docker"] = without_empty(docker.clone());
    } else if !docker.is_null() {
        run["ucr"] =
            without_empty(json!({"image": {"id": docker["image"]}, "privileged": docker["privileged"]}));
    }
    without_empty(run)
}

/// An object without the keys that are null, or an empty list or object.
fn without_empty(mut object: Value) -> Value {
    if let Some(keys) = object.as_object_mut() {
        keys.retain(|_, value| ![Value::Null, json!([]), json!({})].contains(value));
    }
    object
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;
    use crate::args::job::JobVerb;
    use crate::args::{Cli, Verb};

    /// `+` stands for a space inside a word.
    fn job(line: &str) -> Result<Value, String> {
        let line = format!("proffer job create {line}");
        let cli = Cli::try_parse_from(line.split(' ').map(|word| word.replace('+', " ")));
        let Verb::Job(JobVerb::Create(args)) = cli.map_err(|error| error.to_string())?.verb else { panic!() };
        definition(&args).map_err(|failure| failure.to_string())
    }

    #[test]
    fn flags_become_a_job() {
        let flags =
            "--cron 30+2+*+*+* --cron @weekly --timezone Asia/Tokyo --concurrency replace --timeout 1h";
        let schedule = |id, cron| json!({"id": id, "cron": cron, "timezone": "Asia/Tokyo", "concurrencyPolicy": "FORBID"});
        let expected = json!({
            "id": "eng.backup",
            "labels": {"PROFFER_REPLACE": "true", "PROFFER_TIMEOUT": "1h"},
            "run": {"cpus": 0.5, "mem": 1024.0, "args": ["tar", "-c"], "env": {"A": ""}},
            "schedules": [schedule("default", "30 2 * * *"), schedule("default-2", "@weekly")],
        });
        assert_eq!(job(&format!("eng.backup {flags} --cpus 0.5 -m 1G -e A= -- tar -c")), Ok(expected));

        let array = job("a --array 10 --parallelism 3 --retries 1 --after b --after c -- true").unwrap();
        let labels = json!({"PROFFER_ARRAY": "10", "PROFFER_PARALLELISM": "3", "PROFFER_RETRIES": "1"});
        assert_eq!((&array["labels"], &array["dependencies"]), (&labels, &json!([{"id": "b"}, {"id": "c"}])));
        assert_eq!(job("a --array 1-10 -- true").unwrap()["labels"], json!({"PROFFER_ARRAY": "10"}));
        assert_eq!(
            job("a --give-up-after never -- true").unwrap()["run"]["restart"],
            json!({"giveUpAfter": "never"})
        );
        assert_eq!(job("a --gang 3 -- true").unwrap()["labels"], json!({"PROFFER_GANG": "3"}));
    }

    #[test]
    fn containers_are_written_as_metronome_has_them() {
        let flags = "--secret-env PW=eng/pw -v /in=/srv/in:ro --constraint zone=a --constraint gpu:EXISTS \
                     --download http://files/a.tgz#unverified,unpack --network bridge -u 70 --disk 2MiB";
        let expected = json!({
            "cpus": 0.1, "mem": 64.0, "disk": 2.0, "user": "70",
            "ucr": {"image": {"id": "postgres:17"}},
            "env": {"PW": {"secret": "secret0"}},
            "secrets": {"secret0": {"source": "eng/pw"}},
            "volumes": [{"containerPath": "/in", "hostPath": "/srv/in", "mode": "RO"}],
            "artifacts": [{"uri": "http://files/a.tgz", "extract": true, "executable": false}],
            "networks": [{"mode": "container/bridge"}],
            "placement": {"constraints": [
                {"attribute": "zone", "operator": "IS", "value": "a"},
                {"attribute": "gpu", "operator": "LIKE", "value": ".*"},
            ]},
        });
        assert_eq!(job(&format!("a --image postgres:17 {flags}")).unwrap()["run"], expected);
        let docker = |flags| job(&format!("a --image i {flags}")).unwrap()["run"]["docker"].take();
        assert_eq!(
            docker("--ulimit memlock=-1 --shm-size 1MiB")["parameters"],
            json!([{"key": "ulimit", "value": "memlock=-1:-1"}, {"key": "shm-size", "value": "1048576"}])
        );
        assert_eq!(docker("--no-init"), json!({"image": "i"}));
        assert_eq!(docker("-w /w"), json!({"image": "i", "parameters": [{"key": "workdir", "value": "/w"}]}));
    }

    #[test]
    fn flags_without_an_effect_are_refused() {
        for (flags, named) in [
            ("--ports 1", "--ports"),
            ("-p 80", "--publish"),
            ("--max-failures 2", "--array"),
            ("-t", "--tty"),
            ("--shm-size 1MiB", "--shm-size"),
            ("--ulimit memlock=-1", "--image"),
            ("--hostname h", "--image"),
            ("--download http://files/a#unverified,path=b", "path"),
            ("--timezone Asia/Tokyo", "--cron"),
            ("--concurrency forbid", "--cron"),
            ("--parallelism 2", "--array"),
            ("--array 2 --gang 2", "--gang"),
            ("--cron @daily --after b", "--after"),
            ("--after ../b", "--after"),
        ] {
            let error = job(&format!("a {flags} -- true")).unwrap_err();
            assert!(error.contains(named), "{flags}: {error}");
        }
    }
}
