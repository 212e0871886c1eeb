//! `proffer service run`: the flags of `run` as a Marathon app.

use std::collections::BTreeMap;

use proffer_types::constraint::{Constraint, Operator};
use proffer_types::container::{Network, VolumeSource};
use serde_json::{Value, json};

use crate::args::RunArgs;
use crate::args::service::ServiceRunArgs;
use crate::fail::{Code, Failure};
use crate::parse::NetworkChoice;
use crate::render::text::clean;

pub(super) fn mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
}

/// Whether a flag was given, its name, and what to do instead.
pub(in crate::cmd) type Refusal = (bool, &'static str, &'static str);

/// Fails for the first of `own` that applies, or for a flag that [`app`] cannot express. `what` is `service` or `job`.
pub(in crate::cmd) fn refuse(what: &str, run: &RunArgs, own: &[Refusal]) -> Result<(), Failure> {
    let needs_image = |given: bool| given && run.image.is_none();
    let (volumes, _) = crate::parse::Mounted::split(&run.volume);
    let in_memory = || volumes.iter().filter(|volume| matches!(volume.source, VolumeSource::Memory(_)));
    let refusals = [
        (
            needs_image(
                run.privileged
                    || run.pid.is_some()
                    || !(run.device.is_empty() && run.cap_add.is_empty() && run.cap_drop.is_empty()),
            ),
            "--device, --cap-add, --cap-drop, --pid or --privileged without an image",
            "add --image",
        ),
        (run.interactive, "--interactive", "use `proffer exec -it TASK` once it runs"),
        (
            run.network == Some(NetworkChoice::Mode(Network::None)),
            "--network none",
            "use host, bridge or a named network",
        ),
        (
            !run.alias.is_empty() && !matches!(run.network, Some(NetworkChoice::Named(_))),
            "--alias without a named network",
            "add --network NAME",
        ),
        (
            run.download.iter().any(|file| file.sha256.is_some()),
            "--download with sha256",
            "its JSON has no checksums: use URL#unverified",
        ),
        (
            volumes.iter().any(|volume| matches!(volume.source, VolumeSource::Image(_))),
            "--volume with an image",
            "add the files to its image",
        ),
        (in_memory().any(|volume| !volume.writable), "a read-only memory volume", "remove :ro"),
        (
            needs_image(run.workdir.is_some()),
            "--workdir without --image",
            "change the directory in the command",
        ),
        (needs_image(run.hostname.is_some()), "--hostname without --image", "add --image"),
        (needs_image(run.stop_signal.is_some()), "--stop-signal without --image", "add --image"),
        (needs_image(in_memory().count() > 0), "a memory volume without --image", "add --image"),
        (needs_image(!run.ulimit.is_empty()), "--ulimit without --image", "run `ulimit` in the command"),
        (needs_image(run.no_init), "--no-init without --image", "add --image"),
        (
            run.no_entrypoint && run.command.is_empty(),
            "--no-entrypoint without a command",
            "add the command after --",
        ),
        (
            run.network == Some(NetworkChoice::Mode(Network::Host)) && !run.publish.is_empty(),
            "--publish with --network host",
            "use --ports",
        ),
    ];
    match own.iter().chain(&refusals).find(|(given, ..)| *given) {
        Some((_, flag, instead)) => {
            Err(Failure::new(Code::Usage, format!("a {what} does not support {flag}")).next(*instead))
        }
        None => Ok(()),
    }
}

fn refuse_unsupported(run: &RunArgs) -> Result<(), Failure> {
    let (_, persistent) = crate::parse::Mounted::split(&run.volume);
    let own = [
        (run.name.is_some(), "--name", "the service's id is the first argument"),
        (run.array.is_some(), "--array", "use --instances"),
        (run.detach, "--detach", "a service always runs in the background"),
        (run.retries > Some(0), "--retries", "a service is always restarted"),
        (run.give_up_after.is_some(), "--give-up-after", "set unreachableStrategy in its definition"),
        (run.revocable, "--revocable", "services run only on regular resources"),
        (
            !persistent.is_empty(),
            "--volume with volume:ROLE/NAME",
            "use --persistent PATH=SIZE, which gives each instance its own",
        ),
    ];
    refuse("service", run, &own)
}

/// The same condition with Marathon's operators.
fn constraint(constraint: &Constraint) -> Value {
    let literal =
        |c: char| if c.is_ascii_punctuation() && !"<>_".contains(c) { format!("\\{c}") } else { c.into() };
    let value = constraint.value();
    let (operator, value) = match constraint.operator() {
        Operator::Equals => ("CLUSTER", value.to_owned()),
        Operator::NotEquals => ("UNLIKE", value.chars().map(literal).collect()),
        Operator::Exists => ("LIKE", ".*".into()),
        Operator::Absent => ("UNLIKE", ".*".into()),
        Operator::Like => ("LIKE", value.to_owned()),
        Operator::Unlike => ("UNLIKE", value.to_owned()),
    };
    json!([constraint.field(), operator, value])
}

/// The app that the arguments describe.
pub(super) fn definition(args: &ServiceRunArgs) -> Result<Value, Failure> {
    refuse_unsupported(&args.run)?;
    app(&args.run, Some(args))
}

/// An app. Without `service`, it has only the keys that describe one task.
pub(in crate::cmd) fn app(run: &RunArgs, service: Option<&ServiceRunArgs>) -> Result<Value, Failure> {
    let request = crate::cmd::run::spec::request(run)?;
    let mut env: BTreeMap<&String, Value> =
        request.env.iter().map(|(name, value)| (name, json!(value))).collect();
    let mut secrets = BTreeMap::new();
    let mut declare = |source: String| {
        let key = format!("secret{}", secrets.len());
        secrets.insert(key.clone(), json!({"source": source}));
        key
    };
    for secret in &run.secret_env {
        env.insert(&secret.variable, json!({"secret": declare(format!("{}/{}", secret.role, secret.name))}));
    }
    let mut volumes = Vec::new();
    for secret in &run.secret {
        let path = if secret.file.contains('/') {
            secret.file.clone()
        } else {
            format!("/run/secrets/{}", secret.file)
        };
        volumes.push(
            json!({"containerPath": path, "secret": declare(format!("{}/{}", secret.role, secret.name))}),
        );
    }
    for (path, bytes) in service.iter().flat_map(|service| &service.claims) {
        volumes.push(json!({"containerPath": path, "persistent": {"size": bytes.div_ceil(1 << 20)}}));
    }
    let signal = run.stop_signal.map(|signal| signal.to_string());
    let mut parameters =
        vec![("workdir", run.workdir.clone()), ("hostname", run.hostname.clone()), ("stop-signal", signal)];
    parameters.push(("pid", run.pid.clone()));
    parameters.extend(run.ulimit.iter().map(|limit| ("ulimit", Some(limit.to_string()))));
    // A job has no `linuxInfo`.
    parameters.push(("shm-size", run.shm_size.filter(|_| service.is_none()).map(|bytes| bytes.to_string())));
    for (key, values) in [("device", &run.device), ("cap-add", &run.cap_add), ("cap-drop", &run.cap_drop)] {
        parameters.extend(values.iter().map(|value| (key, Some(value.clone()))));
    }
    for volume in &request.container.volumes {
        match &volume.source {
            VolumeSource::Host(host) => {
                volumes.push(json!({"containerPath": volume.path, "hostPath": host, "mode": if volume.writable { "RW" } else { "RO" }}));
            }
            VolumeSource::Memory(bytes) => {
                parameters.push(("tmpfs", Some(format!("{}:size={bytes}", volume.path))))
            }
            VolumeSource::Image(_) => {}
        }
    }
    let fetch = run.download.iter().map(|file| json!({"uri": file.url, "extract": file.unpack, "executable": file.executable, "destPath": file.path}));

    // A null is a key that is not set.
    let mut app = json!({
        "id": service.map(|service| &service.id),
        "instances": service.map(|service| service.instances),
        "cpus": run.cpus as f64 / 1000.0,
        "mem": mib(run.mem),
        "disk": run.disk.map(mib),
        "gpus": run.gpus,
        "role": Some(run.role.as_str()).filter(|role| *role != "*"),
        "user": run.user,
        "env": env,
        "secrets": secrets,
        "fetch": Value::from_iter(fetch),
        "tty": run.tty.then_some(true),
    });
    for file in &request.container.files {
        let text = str::from_utf8(&file.content).map_err(|_| {
            Failure::new(Code::Usage, format!("the file for {} is not UTF-8 text", clean(&file.path)))
                .next("use --download or --secret for binary files")
        })?;
        app["labels"][proffer_marathon::labels::file(&file.path)] = text.into();
    }
    if let Some(rebalance) = service.and_then(|it| it.rebalance) {
        app["labels"][proffer_marathon::labels::REBALANCE] = rebalance.to_string().into();
    }
    if !run.constraint.is_empty() {
        app["constraints"] = run.constraint.iter().map(constraint).collect();
    }
    if run.no_entrypoint {
        let words: Vec<String> =
            run.command.iter().map(|word| format!("'{}'", word.replace('\'', r"'\''"))).collect();
        app["cmd"] = json!(format!("exec {}", words.join(" ")));
    } else {
        app["args"] = json!(run.command);
    }
    // Only containers of the type DOCKER run without an init process.
    app["container"] = json!({"type": if run.no_init { "DOCKER" } else { "MESOS" }, "volumes": volumes});
    if let Some(image) = &run.image {
        let parameters =
            parameters.into_iter().filter_map(|(key, value)| Some(json!({"key": key, "value": value?})));
        app["container"]["docker"] = json!({"image": image, "parameters": Value::from_iter(parameters)});
        if run.privileged {
            app["container"]["docker"]["privileged"] = true.into();
        }
    }
    if let Some(bytes) = run.shm_size {
        app["container"]["linuxInfo"] = json!({"ipcInfo": {"shmSize": bytes.div_ceil(1 << 20)}});
    }
    let any_ports = vec![json!({}); run.ports.unwrap_or(0).into()];
    if run.publish.is_empty()
        && run.network.as_ref().is_none_or(|it| *it == NetworkChoice::Mode(Network::Host))
    {
        app["portDefinitions"] = json!(any_ports);
    } else {
        let published = run.publish.iter().map(|port| {
            json!({"containerPort": port.inside.port, "hostPort": port.host.unwrap_or(0), "protocol": if port.inside.udp { "udp" } else { "tcp" }})
        });
        app["networks"] = match &run.network {
            Some(NetworkChoice::Named(name)) => json!([{"mode": "container", "name": name}]),
            _ => json!([{"mode": "container/bridge"}]),
        };
        if !run.alias.is_empty() {
            app["labels"][proffer_marathon::labels::ALIASES] = run.alias.join(",").into();
        }
        app["container"]["portMappings"] = published.chain(any_ports).collect();
    }
    Ok(app)
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use proffer_marathon::{App, PathId, Spec, parse_app};

    use super::*;
    use crate::args::service::ServiceVerb;
    use crate::args::{Cli, Verb};

    fn app(line: &str) -> Result<App, Failure> {
        let cli = Cli::try_parse_from(format!("proffer service run {line}").split(' ')).unwrap();
        let Verb::Service(ServiceVerb::Run(args)) = cli.verb else { panic!() };
        let (app, warnings) = parse_app(&definition(&args)?, &PathId::root()).unwrap();
        assert_eq!(warnings, []);
        Ok(app)
    }

    #[test]
    fn flags_become_an_app() {
        let plain = app("shop/web --instances 3 --cpus 0.07 -m 1G -e A=b -- sleep 9").unwrap();
        assert_eq!((plain.id.as_str(), plain.instances, plain.ports().len()), ("/shop/web", 3, 0));
        assert_eq!(json!([plain.args, plain.env]), json!([["sleep", "9"], {"A": "b"}]));
        let resources = Spec::from(plain).resources();
        assert_eq!((resources.milli_cpus, resources.mem_bytes), (70, 1 << 30));

        let mounts = app("web -v /data=/srv/data --secret eng/db --shm-size 2MiB -- true").unwrap();
        assert_eq!(mounts.volumes().len(), 2);
        assert_eq!(json!(mounts)["container"]["linuxInfo"]["ipcInfo"]["shmSize"], 2);

        let flags = "-p 31080:80,53/udp -w /srv -v /cache=memory:1MiB --secret eng/db --secret-env PW=eng/pw";
        let image = app(&format!("web --image nginx {flags} --no-entrypoint -- echo it's")).unwrap();
        assert_eq!(image.cmd.as_deref(), Some(r"exec 'echo' 'it'\''s'"));
        let ports: Vec<_> = image
            .ports()
            .iter()
            .map(|port| (port.host_port, port.container_port, port.protocol.udp()))
            .collect();
        assert_eq!(ports, [(31080, 80, false), (0, 53, true)]);
        let options = image.docker().unwrap().options();
        assert_eq!(
            (options.workdir, options.tmpfs),
            (
                Some("/srv".into()),
                vec![proffer_marathon::Tmpfs {
                    path: "/cache".into(),
                    bytes: Some(1 << 20),
                    ..Default::default()
                }]
            )
        );
        let volume = &image.volumes()[0];
        assert_eq!(
            (&*volume.container_path, &*image.secrets[volume.secret.as_ref().unwrap()].source),
            ("/run/secrets/db", "eng/db")
        );
    }

    #[test]
    fn constraints_select_the_same_agents_as_with_run() {
        for text in ["r=a.b", "r!=a.b", "r:EXISTS", "r:ABSENT", "r:LIKE:a.b", "r:UNLIKE:a.b"] {
            let spec = Spec::from(app(&format!("web --constraint {text} -- true")).unwrap());
            for value in [None, Some("a.b"), Some("a-b"), Some("c")] {
                let attribute = value.map(|value| ("r".into(), proffer_types::AttributeValue::parse(value)));
                let expected =
                    text.parse::<Constraint>().unwrap().allows("", &attribute.into_iter().collect());
                assert_eq!(spec.constraints()[0].allows(value), expected, "{text} on {value:?}");
            }
        }
    }

    #[test]
    fn flags_without_an_equivalent_are_refused() {
        for flags in
            ["--array 1-3", "-d", "--network none", "--hostname h", "--retries 1", "-v /a=memory:1MiB"]
        {
            let failure = app(&format!("web {flags} -- true")).unwrap_err();
            assert_eq!(failure.code, Code::Usage, "{flags}");
        }
    }
}
