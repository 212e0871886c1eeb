//! The form that creates or edits a job. It changes only the fields that were edited, and keeps those that it does not show.

use axum::response::Response;
use proffer_client::api::Request;
use proffer_jobs::status::{JobDetail, Saved};
use proffer_jobs::{Parsed, parse_job, system_zones};
use proffer_marathon::preview::{Action, Effect, Preview, difference, digest};
use proffer_marathon::{labels, read_json};
use proffer_pages::data::Frame;
use proffer_pages::{self as html, Form, FormKind, Page, Typed, job_url};
use proffer_records::text::clean;
use proffer_types::ErrorReason;
use proffer_wire::operations::Rpc;
use serde_json::{Value, json};

use super::job_pages::segment;
use super::problem::Problem;
use super::query::invalid;
use super::routes::Call;
use super::service_pages::{get, may_act, send};
use super::session::field;
use super::{Connection, Fault, Web, background, forms};

/// The stored job, or what a new one starts with if `id` is empty.
async fn stored(web: &Web, connection: &Connection, id: &str) -> Result<JobDetail, Fault> {
    if id.is_empty() {
        return Ok(JobDetail {
            definition: json!({"id": "", "run": {"cpus": 0.1, "mem": 128}}),
            ..JobDetail::default()
        });
    }
    get(web, connection, &format!("/jobs/{}", segment(id)?)).await
}

/// `/ui/job-editor`.
pub(super) async fn page(web: &Web, connection: &Connection, frame: Frame, id: &str) -> Result<Page, Fault> {
    let JobDetail { job, definition, .. } = stored(web, connection, id).await?;
    let may_act = may_act(connection, (!id.is_empty()).then_some(&job.role));
    Ok(html::form(&Frame { may_act, ..frame }, &Form::new(FormKind::Job, fields(&definition))))
}

/// The value of a variable, if the form can show it.
fn one_line(value: &Value) -> Option<&str> {
    value.as_str().filter(|text| !text.contains(['\n', '\r']) && text.trim_end() == *text)
}

/// The form of a definition.
fn fields(job: &Value) -> Typed {
    let text = |value: &Value| match value {
        Value::Null => String::new(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    };
    let (run, schedule) = (&job["run"], &job["schedules"][0]);
    let env = run["env"].as_object().into_iter().flatten();
    let fields = [
        ("job", text(&job["id"])),
        ("expect", digest([job.to_string()])),
        ("description", text(&job["description"])),
        ("cmd", text(run.get("cmd").unwrap_or_else(|| &run["args"]))),
        ("image", text(&run["docker"]["image"]) + &text(&run["ucr"]["image"]["id"])),
        ("cpus", text(&run["cpus"])),
        ("mem", text(&run["mem"])),
        ("gpus", text(&run["gpus"])),
        ("retries", text(&job["labels"][labels::RETRIES])),
        ("timeout", text(&job["labels"][labels::TIMEOUT])),
        ("env", env.filter_map(|(name, value)| Some(format!("{name}={}\n", one_line(value)?))).collect()),
        ("cron", text(&schedule["cron"])),
        ("timezone", text(&schedule["timezone"])),
        ("forbid", if schedule["concurrencyPolicy"] == "FORBID" { "on" } else { "" }.into()),
    ];
    Typed { fields: fields.map(|(name, value)| (name.to_owned(), value)).into(), ..Typed::default() }
}

/// Sets a key, or removes it if the value is an empty string.
fn set(object: &mut Value, key: &str, value: impl Into<Value>) {
    match (value.into(), object.as_object_mut()) {
        (value, _) if value != "" => object[key] = value,
        (_, Some(object)) => _ = object.remove(key),
        (_, None) => {}
    }
}

/// The definition with the edits of its form.
fn edited(mut job: Value, typed: &Typed) -> Result<Value, Problem> {
    let normal = |text: &str| text.trim().replace("\r\n", "\n");
    if job["id"] == "" {
        job["id"] = typed.get("id").trim().trim_matches('/').replace('/', ".").into();
    }
    let mut schedule = job["schedules"].get(0).cloned().unwrap_or_else(|| json!({"id": "default"}));
    for (name, old) in fields(&job).fields {
        let (text, run) = (normal(typed.get(&name)), &mut job["run"]);
        match name.as_str() {
            // An input shows control characters as escapes.
            _ if text == normal(&old) || text == normal(&clean(&old)) => {}
            "description" => set(&mut job, &name, text),
            "cmd" => {
                let args = serde_json::from_str::<Vec<String>>(&text);
                set(run, "cmd", if args.is_ok() { "" } else { &text });
                set(run, "args", args.map_or_else(|_| json!(""), Value::from));
            }
            "image" if text.is_empty() => ["docker", "ucr"].into_iter().for_each(|key| set(run, key, "")),
            "image" if run.get("docker").is_some() => run["docker"]["image"] = text.into(),
            "image" => run["ucr"]["image"]["id"] = text.into(),
            // What is not a number stays text, so that the parser names the field.
            "cpus" | "mem" | "gpus" => {
                set(run, &name, text.parse().map_or_else(|_| json!(text), Value::Number))
            }
            "retries" => set(&mut job["labels"], labels::RETRIES, text),
            "timeout" => set(&mut job["labels"], labels::TIMEOUT, text),
            "env" => {
                let mut env = run["env"].as_object().cloned().unwrap_or_default();
                env.retain(|_, value| one_line(value).is_none());
                for line in text.lines().filter(|line| !line.trim().is_empty()) {
                    let (name, value) = line
                        .split_once('=')
                        .ok_or_else(|| invalid("environment", "each line must be NAME=value"))?;
                    env.insert(name.trim().into(), value.into());
                }
                run["env"] = env.into();
            }
            "cron" | "timezone" => set(&mut schedule, &name, text),
            "forbid" => {
                set(&mut schedule, "concurrencyPolicy", if text.is_empty() { "ALLOW" } else { "FORBID" })
            }
            _ => {}
        }
    }
    let others = job["schedules"].as_array().into_iter().flatten().skip(1).cloned();
    job["schedules"] =
        Some(schedule).filter(|it| it.get("cron").is_some()).into_iter().chain(others).collect();
    Ok(job)
}

fn preview(old: &Value, new: &Value, Parsed { job, schedules, warnings }: Parsed) -> Preview {
    let mut canonical = json!(job);
    canonical["schedules"] = json!(schedules);
    let (action, fields) = match difference(old, &canonical) {
        // The defaults would hide what was typed.
        _ if old["id"] == "" => (Action::Create, difference(&Value::Null, new)),
        fields if fields.is_empty() => (Action::Unchanged, fields),
        fields => (Action::Update, fields),
    };
    Preview {
        services: vec![Effect { id: job.id, action, fields, ..Effect::default() }],
        warnings: warnings.iter().map(ToString::to_string).collect(),
        ..Preview::default()
    }
}

/// Saves or previews the form.
pub(super) async fn save(call: &Call) -> Result<Response, Fault> {
    let kind = if forms::typed(&call.body, "json").is_some() { FormKind::JobJson } else { FormKind::Job };
    let mut form = forms::submitted(call, kind);
    let next = submit(call, &mut form).await;
    forms::respond(call, form, next).await
}

async fn submit(Call { web, connection, body, .. }: &Call, form: &mut Form) -> Result<Option<String>, Fault> {
    // The definition is parsed on this master, so it is limited like a page.
    let _place = connection.admit(Rpc::ListTasks)?;
    let (known, mode) = (field(body, "job"), field(body, "preview"));
    let old = stored(web, connection, &known).await?.definition;
    if form.kind == FormKind::Job {
        form.typed.set("json", format!("{:#}\n", edited(old.clone(), &form.typed)?));
    }
    if mode == "json" {
        form.kind = FormKind::JobJson;
        return Ok(None);
    }
    let (text, current) = (form.typed.get("json").to_owned(), digest([old.to_string()]));
    let parse = move || {
        let new = read_json(text.as_bytes())?;
        parse_job(&new, None, system_zones())
            .map(|parsed| (parsed.job.id.clone(), preview(&old, &new, parsed)))
    };
    let (id, preview) = background::run(parse).await?.map_err(|it| forms::refuse(form, it.problems))?;
    if !known.is_empty() && id != known {
        return Err(invalid("ID", "cannot be changed").advice("create a new job instead").into());
    }
    form.preview = Some(preview);
    if !mode.is_empty() {
        return Ok(None);
    }
    if !known.is_empty() && form.typed.get("expect") != current {
        form.typed.set("expect", current);
        let problem =
            Problem::new(412, ErrorReason::Refused, "nothing was saved: the job was changed meanwhile");
        return Err(problem.advice("review what would change now, and save it again").into());
    }
    form.preview = None;
    let request = Request::new("PUT", &format!("/jobs/{id}?quota=true&create={}", known.is_empty()));
    let saved: Saved =
        send(web, connection, request.with_json(form.typed.get("json").to_owned())).await?.parse()?;
    // After warnings, the form edits what it has saved.
    form.typed.fields.splice(..0, fields(&saved.job.definition).fields);
    form.warnings = saved.warnings;
    Ok(form.warnings.is_empty().then(|| job_url(&id)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_edit_keeps_what_the_form_does_not_show() {
        let mut job = json!({
            "id": "a", "labels": {"PROFFER_ARRAY": "3"},
            "run": {"args": ["a b"], "docker": {"image": "i"}, "env": {"A": "1", "B": {"secret": "s"}, "C": "x\ny"}},
            "schedules": [{"id": "a", "cron": "@daily", "enabled": false}, {"id": "b", "cron": "@weekly"}],
        });
        let (old, mut form) = (job.clone(), fields(&job));
        assert_eq!(edited(old.clone(), &form).unwrap(), old);
        for (name, value) in [("cmd", "[ -e a ]"), ("image", "j"), ("env", "D==\r\n"), ("cron", "")] {
            form.set(name, value);
        }
        job["run"] = json!({"cmd": "[ -e a ]", "docker": {"image": "j"}, "env": {"B": {"secret": "s"}, "C": "x\ny", "D": "="}});
        job["schedules"] = json!([old["schedules"][1]]);
        assert_eq!(edited(old, &form).unwrap(), job);
    }
}
