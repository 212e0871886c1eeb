//! `proffer job`

mod create;
pub(super) mod logs;
mod once;
mod wait;

use std::path::Path;

use proffer_client::api::Request;
use proffer_jobs::status::{Explanation, Job, JobDetail, Queued, Run, Runs, Saved, Start};
use serde::de::DeserializeOwned;
use serde_json::Value;

pub(super) use self::once::follow_run;
use super::Cluster;
use super::service::api::{self, request};
use crate::args::Format;
use crate::args::job::{JobRuns, JobVerb, job_id};
use crate::fail::{Code, Failure};
use crate::nearest::nearest;
use crate::render::text::clean;
use crate::render::{Out, job as render, tell};

/// The daemon decides, because the default depends on the cluster and on the age of the job.
const REQUEUE: &str = "&requeue-by-default=true";

pub(crate) async fn job(cluster: &Cluster, verb: JobVerb, out: &Out) -> Result<u8, Failure> {
    match verb {
        JobVerb::Add { file } => {
            let (id, definition) = read_file(&file)?;
            save(cluster, &id, &definition, "", out).await?;
        }
        JobVerb::Create(args) => {
            let requeues = args.run.array.is_some() && args.run.retries.is_none();
            let query = &format!("&create={}{}", !args.force, if requeues { REQUEUE } else { "" });
            let saved = save(cluster, &args.id, &create::definition(&args)?, query, out).await;
            saved.map_err(|failure| match failure.code {
                Code::Conflict if !args.force => failure.next("add --force to replace it"),
                _ => failure,
            })?;
        }
        JobVerb::Queue => out.list(&api::items::<Queued>(
            api::call(cluster, request("GET", "job-queue")).await.map_err(unsupported)?,
            "queue",
        )?)?,
        JobVerb::List => out.list(&jobs(cluster).await?)?,
        JobVerb::Show { id, run: Some(run), .. } => {
            render::show_run(out, &call(cluster, "GET", &id.job, &format!("/runs/{run}")).await?)?;
        }
        JobVerb::Show { id, run: None, definition } => {
            let detail: JobDetail = call(cluster, "GET", &id.job, "").await?;
            if definition { out.document(&detail.definition)? } else { render::show_job(out, &detail)? }
        }
        JobVerb::Run { id, env, failed, hold, wait, timeout } => {
            let run = start(cluster, &id.job, Start { env: env.into_iter().collect(), failed, hold }).await?;
            if !wait || out.format() == Format::Table {
                let text = if hold {
                    render::held(&run)
                } else {
                    format!("run {} of {} started", clean(&run.id), id.job)
                };
                report(out, &run, &[&run], &text)?;
            }
            if wait {
                wait::wait(cluster, run, timeout, out).await?;
            }
        }
        JobVerb::Stop { id, run: Some(run) } => {
            let run: Run = call(cluster, "POST", &id.job, &format!("/runs/{run}/stop")).await?;
            report(out, &run, &[&run], &render::stopped(&id.job, std::slice::from_ref(&run)))?;
        }
        JobVerb::Stop { id, run: None } => {
            let all: Runs = call(cluster, "POST", &id.job, "/stop").await?;
            report(out, &all, &Vec::from_iter(&all.runs), &render::stopped(&id.job, &all.runs))?;
        }
        JobVerb::Hold(runs) => hold(cluster, runs, "hold", out).await?,
        JobVerb::Release(runs) => hold(cluster, runs, "release", out).await?,
        JobVerb::Runs(id) => render::list_runs(out, &call(cluster, "GET", &id.job, "/runs").await?)?,
        JobVerb::Logs(args) => logs::logs(cluster, args).await?,
        JobVerb::Explain(id) => {
            let explanation: Explanation = call(cluster, "GET", &id.job, "/explain").await?;
            out.said(&explanation, &render::explanation(&explanation))?;
        }
        JobVerb::Pause(id) => {
            let detail: JobDetail = call(cluster, "POST", &id.job, "/pause").await?;
            out.said(&detail, &format!("{} paused", id.job))?;
        }
        JobVerb::Resume(id) => {
            let detail: JobDetail = call(cluster, "POST", &id.job, "/resume").await?;
            out.said(&detail, &format!("{} resumed\n{}", id.job, render::next_runs(&detail)))?;
        }
        JobVerb::Remove { id, stop } => {
            out.said(&remove(cluster, &id.job, stop).await?, &format!("{} removed", id.job))?;
        }
    }
    Ok(0)
}

/// The jobs that the caller may see.
pub(super) async fn jobs(cluster: &Cluster) -> Result<Vec<Job>, Failure> {
    api::items(api::call(cluster, request("GET", "jobs")).await.map_err(unsupported)?, "jobs")
}

/// For routes that need no existing job, where only an older daemon responds with 404.
fn unsupported(failure: Failure) -> Failure {
    match failure.code {
        Code::NotFound => {
            Failure::new(Code::Failed, "this version of proffer-services has no jobs, or not this command")
                .next("upgrade it, then run `proffer admin finish-upgrade`")
        }
        _ => failure,
    }
}

fn route(method: &str, id: &str, rest: &str) -> Request {
    request(method, &format!("jobs/{id}{rest}"))
}

/// A request about one job. If that does not exist, the failure suggests a similar id.
async fn call<T: DeserializeOwned>(
    cluster: &Cluster,
    method: &str,
    id: &str,
    rest: &str,
) -> Result<T, Failure> {
    let failure = match api::call(cluster, route(method, id, rest)).await {
        Err(failure) if failure.code == Code::NotFound => failure,
        other => return other,
    };
    let all = jobs(cluster).await?;
    let ids = || all.iter().map(|job| job.id.as_str());
    if ids().any(|known| known == id) {
        return Err(failure.next(format!("`proffer job runs {id}` shows its runs")));
    }
    Err(match ids().find(|other| other.ends_with(&format!(".{id}"))).or_else(|| nearest(id, ids())) {
        Some(similar) => failure.next(format!("did you mean {}?", clean(similar))),
        None => failure.next("`proffer job list` shows the jobs"),
    })
}

/// The id and the definition in a file.
fn read_file(path: &Path) -> Result<(String, Value), Failure> {
    let mut definition = proffer_marathon::read_json(&super::service::read_file(path)?).unwrap_or_default();
    Ok((normalize(&mut definition)?, definition))
}

/// Writes the ids in a definition with dots, and returns its own.
pub(super) fn normalize(definition: &mut Value) -> Result<String, Failure> {
    let id = match definition["id"].as_str() {
        Some(id) => job_id(id).map_err(|why| format!("/id: {why}")),
        None if definition.is_object() => Err("/id: a string is required".into()),
        None => Err("/: expected one job, as an object; `proffer apply` takes several".into()),
    };
    let invalid = |why| Failure::new(Code::Usage, format!("the definition is not valid\n  {why}"));
    let id = id.map_err(invalid)?;
    definition["id"] = id.as_str().into();
    for parent in definition.get_mut("dependencies").and_then(Value::as_array_mut).into_iter().flatten() {
        if let Some(Ok(id)) = parent["id"].as_str().map(job_id) {
            parent["id"] = id.into();
        }
    }
    Ok(id)
}

async fn save(
    cluster: &Cluster,
    id: &str,
    definition: &Value,
    query: &str,
    out: &Out,
) -> Result<(), Failure> {
    let request = route("PUT", id, &format!("?quota=true{query}")).with_json(definition.to_string());
    let saved: Saved = api::call(cluster, request).await.map_err(unsupported)?;
    for warning in &saved.warnings {
        tell!("proffer: warning: {}", clean(warning));
    }
    if out.is_quiet() && out.format() == Format::Table {
        return out.text(&format!("{id}\n"));
    }
    let done = if saved.created { "created" } else { "updated" };
    let note = match query.contains(REQUEUE) && saved.job.definition["run"]["restart"]["requeue"] == true {
        true => {
            "an index runs again if it is preempted, drained or lost with its machine; `--retries 0` runs each at most once\n"
        }
        false => "",
    };
    out.said(&saved, &format!("{id} {done}\n{note}{}", render::next_runs(&saved.job)))
}

/// Never repeats the request, because that could start a second run.
async fn start(cluster: &Cluster, id: &str, start: Start) -> Result<Run, Failure> {
    let result = if start == Start::default() {
        call(cluster, "POST", id, "/runs").await
    } else {
        call::<Job>(cluster, "GET", id, "").await?;
        api::call(cluster, route("POST", id, "/start").with_json(serde_json::json!(start).to_string()))
            .await
            .map_err(unsupported)
    };
    result.map_err(|failure| match failure.code {
        Code::Unavailable if failure.next.is_empty() => failure
            .next(format!("before you retry, check with `proffer job runs {id}` whether a run has started")),
        _ => failure,
    })
}

/// Holds or releases runs.
async fn hold(cluster: &Cluster, JobRuns { id, run }: JobRuns, verb: &str, out: &Out) -> Result<(), Failure> {
    if let Some(run) = run {
        let run: Run = call(cluster, "POST", &id.job, &format!("/runs/{run}/{verb}")).await?;
        return report(out, &run, &[&run], &render::held(&run));
    }
    let all: Runs = call(cluster, "POST", &id.job, &format!("/{verb}")).await?;
    if all.runs.is_empty() {
        let other = if verb == "hold" { "pause" } else { "resume" };
        return Err(Failure::new(Code::Conflict, format!("{} has no active run", id.job))
            .next(format!("for its schedules and dependencies, use `proffer job {other} {}`", id.job)));
    }
    report(out, &all, &Vec::from_iter(&all.runs), &String::from_iter(all.runs.iter().map(render::held)))
}

async fn remove(cluster: &Cluster, id: &str, stop: bool) -> Result<Job, Failure> {
    let failure = match call(cluster, "DELETE", id, if stop { "?stop=true" } else { "" }).await {
        Err(failure) if failure.code == Code::Conflict && !stop => failure,
        other => return other,
    };
    // The other conflict is a job that depends on this one.
    Err(match call::<Job>(cluster, "GET", id, "").await {
        Ok(job) if job.active_runs > 0 => failure.next(format!("proffer job remove --stop {id}")),
        _ => failure,
    })
}

/// Prints the result of a change to runs; with `--quiet`, only their ids.
fn report(out: &Out, record: &impl serde::Serialize, runs: &[&Run], text: &str) -> Result<(), Failure> {
    for run in runs.iter().filter(|run| run.stopping && run.unreachable > 0) {
        tell!(
            "proffer: warning: run {} has tasks on an unreachable agent. They may still run, also beside the next run, and are killed when it returns",
            clean(&run.id)
        );
    }
    if out.is_quiet() && out.format() == Format::Table {
        return out.text(&String::from_iter(runs.iter().map(|run| clean(&run.id) + "\n")));
    }
    out.said(record, text)
}
