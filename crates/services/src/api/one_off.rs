//! The task for one run with a service's settings. The caller launches it, so the masters check it against that caller's grants.

use proffer_deployments::State;
use proffer_marathon::Service;
use proffer_marathon::project::OneOff;

use super::call::Call;
use super::fault::Fault;
use crate::task_spec;

pub(super) fn task(call: &Call, service: &Service) -> Result<OneOff, Fault> {
    let (spec, id) = (&service.spec, service.id());
    // The task has the service's configuration files.
    call.access.require(spec.role())?;
    let refusal =
        |cause: &str| Fault::conflict(format!("{id} {cause}"), format!("use `proffer service exec {id}`"));
    let app = spec.as_app().ok_or_else(|| refusal("is a pod"))?;
    if spec.network_of().is_some() {
        return Err(refusal("uses the network of another service"));
    }
    let (mut task, unmounted) = task_spec::one_off(spec)?;
    if let Some(digest) = service.digest("") {
        task.container.image += &format!("@{digest}");
    }
    let actual = &call.view.actual;
    let running = actual.instances(id).filter(|it| it.state() == State::Running);
    let mut hosts = call
        .view
        .desired
        .pinned_hosts(id)
        .chain(running.filter_map(|it| Some(&*actual.agent(it.agent)?.host)));
    let is_bound = spec.shared_directories().next().is_some() || !spec.constraints().is_empty();
    // A volume decides by itself.
    let host = if is_bound && task.container.persistent.is_empty() {
        let cause =
            format!("{id} has host directories or constraints, and no instance shows which agent suits it");
        Some(hosts.next().ok_or_else(|| Fault::conflict(cause, "start it first"))?.to_owned())
    } else {
        None
    };
    let options = app.docker().map(proffer_marathon::Docker::options).unwrap_or_default();
    Ok(OneOff {
        role: spec.role().into(),
        spec: proffer_wire::spec_text::encode(&task),
        entrypoint_words: usize::from(options.entrypoint.is_some_and(|it| !it.is_empty()))
            + options.entrypoint_args,
        host,
        unmounted,
    })
}
