//! `/proffer/v1/compose`: deploys the text of a Compose file, as the dashboard sends it.

use std::sync::{Mutex, PoisonError};

use proffer_compose::{Pasted, Project};
use proffer_marathon::project::ComposeRequest;
use proffer_marathon::{Invalid, InvalidKind};

use super::{ProjectCall, admission, body, images, role_of};
use crate::api::call::Call;
use crate::api::fault::{Fault, Reply, ok};

pub(in crate::api) async fn route(call: &Call) -> Reply {
    if !call.is_dry_run() {
        call.only("POST")?;
    }
    call.access.require_any_role()?;
    let request: ComposeRequest = body(call)?;
    let mut pasted = Pasted::new(request.project.trim(), &request.file, &request.variables);
    let group = translate(&pasted)?.group;
    let role = role_of(&group)?;
    let project = ProjectCall::new(call, &group, &role)?;
    pasted.input.survey = project.survey().await?;
    let wanted = translate(&pasted)?.images(&pasted.input.survey);
    let images = Box::pin(images::read(project, wanted, "or force the deployment")).await?;
    pasted.input.images = images.facts;
    let translated = translate(&pasted)?;
    let since = pasted.input.survey.ended_rollout;
    let mut plan = Box::pin(admission::deploy(project, translated.manifest(), None, since)).await?;
    plan.warnings.extend(translated.warnings.iter().map(ToString::to_string).chain(images.warnings));
    ok(&plan)
}

fn translate(pasted: &Pasted) -> Result<Project, Fault> {
    /// A file can expand to many megabytes, so requests take turns.
    static TURN: Mutex<()> = Mutex::new(());
    let _turn = TURN.lock().unwrap_or_else(PoisonError::into_inner);
    let project = pasted.translate().map_err(|it| Invalid { kind: InvalidKind::Rule, problems: it.0 })?;
    let Some(name) = project.secrets.keys().next() else { return Ok(project) };
    Err(Fault::conflict(
        format!("a form shows its input, so it does not take the value of the secret {name}"),
        format!(
            "store it on the Secrets page and declare it `external: true`, or run `{}`",
            pasted.command()
        ),
    ))
}
