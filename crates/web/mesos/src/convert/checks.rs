//! Health checks, checks and their results.

use std::collections::BTreeMap;

use proffer_mesos_wire::v1::{self, CheckType, check_status_info};
use proffer_types::checks::CheckKind;
use proffer_types::container::Probe as Native;
use proffer_types::limits::CHECK_PERIOD_MIN_MS;
use proffer_types::record::{Status, TaskSpec};
use proffer_wire::common::v1::{self as pb, check::Probe};

use super::{BadField, bad, seconds_to_ms, task};

/// `env` is the task's environment, which its checks inherit.
pub(super) fn health(
    given: &v1::HealthCheck,
    env: &BTreeMap<String, String>,
) -> Result<pb::HealthCheck, BadField> {
    const PATH: &str = "health_check";
    // Old clients leave out the type.
    let probe = match (given.r#type(), &given.command, &given.http, &given.tcp) {
        (CheckType::Command | CheckType::Unknown, Some(given), ..) => {
            command(given, env).map_err(|why| bad(PATH, why))?
        }
        (CheckType::Http | CheckType::Unknown, _, Some(given), _) => match given.scheme() {
            "" | "http" | "https" => http(given.port, given.path(), given.scheme() == "https"),
            _ => return Err(bad("health_check.http.scheme", "must be http or https")),
        },
        (CheckType::Tcp | CheckType::Unknown, .., Some(given)) => {
            Probe::Tcp(pb::TcpProbe { port: port(given.port) })
        }
        _ => return Err(bad(PATH, "the field for its type is missing")),
    };
    let protocols = [given.http.as_ref().map(|of| of.protocol()), given.tcp.as_ref().map(|of| of.protocol())];
    if protocols.contains(&Some(v1::Protocol::IPv6)) {
        return Err(bad("health_check.protocol", "IPv6 is not supported"));
    }
    Ok(pb::HealthCheck {
        check: Some(timed(probe, given.delay_seconds(), given.interval_seconds(), given.timeout_seconds())),
        grace_ms: Some(seconds_to_ms(given.grace_period_seconds())),
        // With 0, Mesos kills at the first failure and proffer never does.
        failures: Some(given.consecutive_failures().max(1)),
    })
}

pub(super) fn readiness(
    given: &v1::CheckInfo,
    env: &BTreeMap<String, String>,
) -> Result<pb::Check, BadField> {
    let probe = match (given.r#type(), &given.command, &given.http, &given.tcp) {
        (CheckType::Command, Some(given), ..) => {
            command(&given.command, env).map_err(|why| bad("check", why))?
        }
        (CheckType::Http, _, Some(given), _) => http(given.port, given.path(), false),
        (CheckType::Tcp, .., Some(given)) => Probe::Tcp(pb::TcpProbe { port: port(given.port) }),
        _ => return Err(bad("check", "the field for its type is missing")),
    };
    Ok(timed(probe, given.delay_seconds(), given.interval_seconds(), given.timeout_seconds()))
}

fn timed(probe: Probe, delay: f64, interval: f64, timeout: f64) -> pb::Check {
    // In Mesos, a timeout of 0 means none.
    let timeout_ms =
        if timeout == 0.0 { proffer_types::limits::DURATION_MAX_MS } else { seconds_to_ms(timeout) };
    pb::Check {
        probe: Some(probe),
        delay_ms: Some(seconds_to_ms(delay)),
        interval_ms: Some(seconds_to_ms(interval).max(CHECK_PERIOD_MIN_MS)),
        timeout_ms: Some(timeout_ms.max(CHECK_PERIOD_MIN_MS)),
        good_codes: Vec::new(),
    }
}

fn command(given: &v1::CommandInfo, env: &BTreeMap<String, String>) -> Result<Probe, &'static str> {
    let mut argv = task::argv(given).ok_or("`command.value` is required")?;
    let variables = given.environment.iter().flat_map(|environment| &environment.variables);
    if variables.clone().any(|variable| variable.secret.is_some()) {
        return Err(
            "secrets are not supported here: give them to the task, whose environment the check inherits",
        );
    }
    let added = variables.filter(|variable| env.get(&variable.name) != variable.value.as_ref());
    let added: Vec<String> =
        added.map(|variable| format!("{}={}", variable.name, variable.value())).collect();
    if !added.is_empty() {
        argv = [vec!["env".to_owned()], added, argv].concat();
    }
    Ok(Probe::Command(pb::CommandProbe { argv }))
}

fn http(number: u32, path: &str, tls: bool) -> Probe {
    let path = format!("/{}", path.strip_prefix('/').unwrap_or(path));
    Probe::Http(pb::HttpProbe { port: port(number), path, tls })
}

fn port(number: u32) -> Option<pb::ProbePort> {
    Some(pb::ProbePort { port: Some(pb::probe_port::Port::Number(number)) })
}

/// The result of the task's `check`. Its fields are empty before the first result.
pub(super) fn result(spec: &TaskSpec, status: &Status) -> Option<v1::CheckStatusInfo> {
    let probe = &spec.readiness.as_ref()?.probe;
    let code = status
        .checks()
        .iter()
        .find(|result| result.kind == CheckKind::Readiness)
        .and_then(|result| result.code);
    let code = |good, bad| code.or_else(|| status.ready.map(|ready| if ready { good } else { bad }));
    let mut result = v1::CheckStatusInfo::default();
    match probe {
        Native::Command(_) => {
            result.set_type(CheckType::Command);
            result.command = Some(check_status_info::Command { exit_code: code(0, 1).map(u32::cast_signed) });
        }
        Native::Http { .. } | Native::Https { .. } => {
            result.set_type(CheckType::Http);
            result.http = Some(check_status_info::Http { status_code: code(200, 503) });
        }
        _ => {
            result.set_type(CheckType::Tcp);
            result.tcp = Some(check_status_info::Tcp { succeeded: status.ready });
        }
    }
    Some(result)
}

/// Whether a status reports a new result of the health check, and not of the other check.
pub(super) fn is_of_health(spec: &TaskSpec, status: &Status) -> bool {
    let newest =
        status.checks().iter().max_by_key(|result| result.last_success_ms.max(result.last_failure_ms));
    spec.readiness.is_none()
        || (spec.health.is_some() && newest.is_none_or(|result| result.kind == CheckKind::Health))
}
