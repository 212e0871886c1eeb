use std::sync::Arc;

use proffer_client::{Accepted, Conversion, Refused, RefusedKind, RefusedTask, Step};
use proffer_deployments::Desired;
use proffer_marathon::{PathId, parse_app};
use proffer_types::command::Refusal as Code;
use proffer_types::limits::ACCEPT_TASKS_MAX;
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, CellTag, LaunchId, OfferId, Resources, Role, TaskId, TaskLaunch};
use serde_json::json;

use super::*;
use crate::agents::Agents;
use crate::launch::{Launcher, on_refused};
use crate::tasks::Tasks;

fn offer(role: &str) -> Offer {
    Offer {
        id: OfferId::default(),
        agent: AgentId(4),
        role: Role::new(role).unwrap(),
        resources: Resources::parse("cpus:1;cpus(services):1;mem:1GiB;ports:[31000-31009]").unwrap(),
        hostname: "n4".into(),
        attributes: [].into(),
        unavailability: None,
    }
}

fn start(spec: &Arc<TaskSpec>) -> Step {
    let task =
        TaskLaunch { task_id: TaskId::new("t").unwrap(), name: "t".into(), env: [].into(), array: None };
    Step::of_spec(Arc::clone(spec), vec![task])
}

fn add<T>(draft: &mut Draft<T>, item: T, steps: Vec<Step>) {
    draft.add(item, |_| Ok::<_, ()>(steps)).unwrap();
}

fn refused<T>(reason: &str) -> Result<T, RefusedTask> {
    Err(RefusedTask { reason: reason.into(), message: String::new() })
}

/// Places two services on one offer. The spec of `/large` is invalid.
fn placed() -> (Desired, Tasks, Accept<Purpose>) {
    let empty = Desired::default();
    let mut edit = empty.edit(1);
    for (id, bytes) in [("good", 1), ("large", 40_000)] {
        let app = json!({"id": id, "cmd": "x", "env": {"A": "a".repeat(bytes), "B": "b".repeat(bytes)}});
        edit.put(parse_app(&app, &PathId::root()).unwrap().0);
    }
    let desired = empty.submit(edit.finish().unwrap(), &proffer_deployments::Request::default()).unwrap().0;
    let offer = offer("services");
    let (mut tasks, mut agents) = (Tasks::new(7, CellTag::default()), Agents::default());
    agents.on_offer(&mut tasks.actual, &offer, Some([10, 0, 0, 4].into()));
    let plan = proffer_deployments::plan(&desired, &tasks.actual, 2);
    let draft =
        Launcher::default().place(&[offer], &plan, &desired, &Default::default(), &mut tasks, 2).remove(0);
    (desired, tasks, draft.accept(false, FILTER))
}

#[test]
fn a_service_that_cannot_be_launched_fails_alone() {
    let (_, tasks, accept) = placed();
    let (plan, offer) = (&accept.plans[0], offer("services"));
    let [Step::Start(operation)] = &plan.steps[..] else { panic!("one launch: {plan:?}") };
    let launched: Vec<_> = operation.record().tasks().collect();
    let [(spec, Ok(task))] = launched[..] else { panic!("one task: {launched:?}") };
    assert_eq!((&*task.name, &*task.env["HOST"]), ("good", "10.0.0.4"));
    assert!(offer.resources.contains(&spec.resources) && spec.resources.cpus_milli() == 1_000);
    let failed: Vec<&str> = tasks.failures.iter().map(|it| it.task.instance.service.as_str()).collect();
    assert_eq!((failed, tasks.actual.all_instances().count()), (vec!["/large"], 1));
}

#[test]
fn only_a_refusal_that_would_repeat_is_a_failure() {
    for (reason, failures) in
        [("DENIED", 1), ("INVALID_OFFER", 0), ("AGENT_UNAVAILABLE", 0), ("VOLUME_EXISTS", 0)]
    {
        let (desired, mut tasks, accept) = placed();
        let response = Accepted { parts: vec![vec![vec![refused(reason)]]], ..Accepted::default() };
        let (purpose, refusal) = accept.results(Ok(response)).unwrap().remove(0);
        tasks.failures.clear();
        on_refused(purpose, refusal.unwrap(), &desired, &mut tasks, 3);
        assert_eq!((tasks.failures.len(), tasks.actual.all_instances().count()), (failures, 0), "{reason}");
    }
}

#[test]
fn each_item_gets_the_root_cause_of_its_refusal() {
    let causes = |is_atomic, response| {
        let mut draft = Draft::new(&[offer("a")]);
        let (convert, task) =
            (|| Conversion::Unreserve { resources: Resources::new() }.into(), || start(&Arc::default()));
        for steps in [vec![convert(), task()], vec![task(), task()], vec![convert(), task()]] {
            add(&mut draft, (), steps);
        }
        let results = draft.accept(is_atomic, FILTER).results(response).unwrap();
        Vec::from_iter(results.into_iter().map(|((), refusal)| Some(refusal?.cause)))
    };
    let tasks = [Ok(LaunchId(1)), refused("GROUP"), refused("AGENT_UNAVAILABLE"), refused("NOT_OFFERED")];
    let conversions = vec![refused("ATOMIC"), refused("VOLUME_EXISTS")];
    let accepted = Accepted { index: 1, parts: vec![tasks.map(|it| vec![it]).into()], conversions };
    assert_eq!(
        causes(false, Ok(accepted.clone())),
        [None, Some(Cause::AgentUnavailable), Some(Cause::VolumeChanged)]
    );
    assert_eq!(causes(true, Ok(accepted)), [Some(Cause::VolumeChanged); 3]);
    let whole = Refused {
        kind: RefusedKind::Precondition,
        reason: "ATOMIC".into(),
        message: Code::LimitReached.text().into(),
    };
    assert_eq!(causes(true, Err(whole.into())), [Some(Cause::LimitReached); 3]);
}

#[test]
fn a_shared_spec_is_sent_once_and_a_full_draft_sets_no_filter() {
    let (mut draft, spec) = (Draft::new(&[offer("a")]), Arc::default());
    (0..ACCEPT_TASKS_MAX).for_each(|_| add(&mut draft, (), vec![start(&spec)]));
    let accept = draft.accept(false, FILTER);
    assert_eq!((accept.plans[0].steps.len(), accept.filter), (1, Duration::ZERO));
}

#[test]
fn offers_go_to_packages_then_services_then_jobs() {
    let role = |name: &str| Role::new(name).unwrap();
    let wanting = |names: &[&str]| Requests {
        roles: names.iter().map(|it| (role(it), None)).collect(),
        ..Requests::default()
    };
    let (sender, mut calls) = mpsc::unbounded_channel();
    let (mut offers, mut requests) = (Offers::new(sender), Requests::default());
    for name in ["package", "shared", "job"] {
        requests.enqueue(&role(name), proffer_client::QueueEntry::new(1, Default::default()));
    }
    offers.on_request(Request::Jobs { requests, has_launched: false });
    offers.queued.push(offer("gang"));
    offers.on_request(Request::Packages(wanting(&["package"])));
    offers.held.extend(["package", "shared", "service", "job", "idle"].map(offer));
    let services = wanting(&["package", "gang", "shared", "service"]);
    let draft = |one: &[Offer]| {
        let mut draft = Draft::new(one);
        _ = draft.add(Purpose::Chore, |stock| services.roles.get(&stock.role).map(|_| Vec::new()).ok_or(()));
        draft
    };
    let [packages, jobs] = offers.share(services.clone(), false, |held| held.chunks(1).map(draft).collect());

    assert_eq!((packages, jobs), (vec![offer("package")], vec![offer("gang"), offer("job")]));
    let calls = Vec::from_iter(std::iter::from_fn(|| calls.try_recv().ok()));
    let [Call::Accept(shared), Call::Accept(alone), Call::Decline(idle), Call::Request { requests, .. }] =
        &calls[..]
    else {
        panic!("{calls:?}")
    };
    assert_eq!(
        (shared.filter, alone.filter, idle.len(), requests.roles.len()),
        (Duration::ZERO, FILTER, 1, 5)
    );
}
