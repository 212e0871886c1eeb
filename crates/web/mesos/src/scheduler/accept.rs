//! ACCEPT. Mesos reports every problem as a status update, so an invalid task must not affect the others.

use std::collections::BTreeSet;

use proffer_mesos_wire::v1::{self, OperationState, Reason, TaskState, scheduler};
use proffer_types::call::{AcceptCallPart, Call};
use proffer_types::command::{Operation, Refusal, Rejection};
use proffer_types::event::{Refused, Reply};
use proffer_types::limits::{ACCEPT_CONVERSIONS_MAX, ACCEPT_TASKS_MAX};
use proffer_types::{OfferId, TaskId, TaskLaunch};
use proffer_wire::common::v1 as pb;
use proffer_wire::scheduler::v1::{self as native, operation::Operation as Native};

use super::calls::filter_ms;
use super::session::{Held, operation_update, update};
use super::{Request, failure};
use crate::Failure;
use crate::convert::task::Context;
use crate::convert::{BadField, bad, ids, operation, status};

/// What an outcome of proffer's Accept is about.
enum Subject<'a> {
    Task {
        task: &'a v1::TaskInfo,
        in_group: bool,
    },
    /// The next `outcomes` belong to this operation.
    Conversion {
        given: &'a v1::Operation,
        outcomes: usize,
    },
}

/// The valid parts of an ACCEPT, and the reports for the others.
#[derive(Default)]
struct Plan<'a> {
    operations: Vec<Operation>,
    subjects: Vec<Subject<'a>>,
    invalid: Vec<(Subject<'a>, BadField)>,
    /// The spec of the last operation, if that is a launch to which a task with an equal spec can be added.
    last_spec: Option<pb::TaskSpec>,
    tasks: usize,
    conversions: usize,
}

fn tasks_of(operation: &v1::Operation) -> &[v1::TaskInfo] {
    match (operation.r#type(), &operation.launch, &operation.launch_group) {
        (v1::operation::Type::Launch, Some(launch), _) => &launch.task_infos,
        (v1::operation::Type::LaunchGroup, _, Some(group)) => &group.task_group.tasks,
        _ => &[],
    }
}

impl<'a> Plan<'a> {
    async fn add(&mut self, context: &Context<'_>, given: &'a v1::Operation) {
        match (given.r#type(), &given.launch, &given.launch_group) {
            (v1::operation::Type::Launch, Some(launch), _) => {
                for task in &launch.task_infos {
                    let subject = Subject::Task { task, in_group: false };
                    match self.launch(context, task) {
                        Ok(()) => self.subjects.push(subject),
                        Err(field) => self.invalid.push((subject, field)),
                    }
                    tokio::task::consume_budget().await;
                }
            }
            (v1::operation::Type::LaunchGroup, _, Some(group)) => {
                let subjects =
                    group.task_group.tasks.iter().map(|task| Subject::Task { task, in_group: true });
                match self.group(context, group) {
                    Ok(()) => self.subjects.extend(subjects),
                    Err(field) => self.invalid.extend(subjects.map(|subject| (subject, field.clone()))),
                }
            }
            _ => match self.convert(context, given) {
                Ok(outcomes) => self.subjects.push(Subject::Conversion { given, outcomes }),
                Err(field) => self.invalid.push((Subject::Conversion { given, outcomes: 0 }, field)),
            },
        }
        tokio::task::consume_budget().await;
    }

    fn count_tasks(&mut self, tasks: usize) -> Result<(), BadField> {
        self.tasks += tasks;
        match self.tasks <= ACCEPT_TASKS_MAX {
            true => Ok(()),
            false => Err(bad("operations", format!("the limit is {ACCEPT_TASKS_MAX} tasks per call"))),
        }
    }

    fn launch(&mut self, context: &Context<'_>, task: &v1::TaskInfo) -> Result<(), BadField> {
        self.count_tasks(1)?;
        let (spec, launch) = context.task(task, None)?;
        if let Some(Operation::Launch(last)) = self.operations.last_mut()
            && self.last_spec.as_ref() == Some(&spec)
        {
            // The name and the variables are the adapter's own, and valid if the id is.
            let task_id = TaskId::new(&launch.task_id).map_err(|why| bad("task_id", why))?;
            last.tasks.push(Ok(TaskLaunch { task_id, name: launch.name, env: launch.env, array: None }));
            return Ok(());
        }
        let launch = native::Launch { spec: Some(spec.clone()), tasks: vec![launch] };
        self.operations.push(operation::validate(Native::Launch(launch))?);
        self.last_spec = Some(spec);
        Ok(())
    }

    fn group(&mut self, context: &Context<'_>, group: &v1::operation::LaunchGroup) -> Result<(), BadField> {
        self.count_tasks(group.task_group.tasks.len())?;
        let member = |task| {
            let (spec, task) = context.task(task, Some(&group.executor))?;
            Ok(native::launch_group::Member { spec: Some(spec), task: Some(task) })
        };
        let members = group.task_group.tasks.iter().map(member).collect::<Result<_, _>>()?;
        self.operations.push(operation::validate(Native::LaunchGroup(native::LaunchGroup { members }))?);
        Ok(())
    }

    fn convert(&mut self, context: &Context<'_>, given: &v1::Operation) -> Result<usize, BadField> {
        let conversions = operation::conversions(given, context.role)?;
        let count = conversions.len();
        self.conversions += count;
        if self.conversions > ACCEPT_CONVERSIONS_MAX {
            return Err(bad(
                "operations",
                format!("the limit is {ACCEPT_CONVERSIONS_MAX} reservations and volumes per call"),
            ));
        }
        self.operations.extend(conversions);
        Ok(count)
    }
}

impl Request {
    pub(super) async fn accept(&self, request: scheduler::Accept) -> Result<(), Failure> {
        let operations = request.operations.iter();
        let named = operations
            .flat_map(|given| given.id.iter().chain(tasks_of(given).iter().map(|task| &task.task_id)));
        let hash = ids::hash(request.offer_ids.iter().chain(named).map(|id| id.value.as_str()));
        let offers = {
            let mut state = self.session.state();
            // A retry after a lost response must not report running tasks as lost.
            if state.is_retry(hash) {
                return Ok(());
            }
            let find = |id: &v1::Id| {
                let id = ids::offer(&id.value, self.session.cell)?;
                Some((id, state.offers.get(&id)?.clone()))
            };
            let offers = request.offer_ids.iter().map(find).collect::<Option<Vec<_>>>();
            let offers = offers.ok_or("an offer is no longer valid").and_then(combine);
            if offers.is_ok() {
                state.remember(hash);
            }
            offers
        };
        let result = match offers {
            Ok((offers, held)) => self.use_offers(&request, offers, &held).await,
            Err(why) => self.invalid_offers(&request, why).await,
        };
        result.inspect_err(|_| self.session.state().forget(hash))
    }

    async fn use_offers(
        &self,
        request: &scheduler::Accept,
        offers: Vec<OfferId>,
        held: &Held,
    ) -> Result<(), Failure> {
        let (profile, agent_id) = (self.session.profile(), held.agent.text(self.session.cell));
        let context = Context {
            framework: &profile.info,
            role: &held.role,
            agent: &held.info,
            agent_id: &agent_id,
            level: held.level,
        };
        let mut plan = Plan::default();
        for given in &request.operations {
            plan.add(&context, given).await;
        }
        let (call, filter_ms) = (self.session.header, filter_ms(request.filters));
        let parts = vec![AcceptCallPart { offers: offers.clone(), operations: plan.operations }];
        let outcomes = match self.call(Call::Accept { call, atomic: false, parts, filter_ms }).await {
            Ok(Reply::Accepted(answer)) => answer.outcomes,
            Ok(Reply::Done { .. }) => Vec::new(),
            Err(Refused::InvalidOffer { why, .. }) => return self.invalid_offers(request, why).await,
            Err(refused @ Refused::Rejected(Rejection::UpgradeUnfinished)) => {
                return self.invalid_offers(request, &refused.to_string()).await;
            }
            Err(refused) => return Err(failure(refused)),
        };
        self.forget_offers(&offers);
        let (mut outcomes, aware) = (outcomes.into_iter(), self.session.is_partition_aware());
        for subject in plan.subjects {
            match subject {
                Subject::Task { task, in_group } => {
                    let Some(refusal) = outcomes.next().flatten() else { continue };
                    let mut networks = task.container.iter().flat_map(|container| &container.network_infos);
                    let message = match networks.find_map(|network| network.name.as_deref()) {
                        Some(name) if refusal == Refusal::UnknownNetwork => {
                            format!("network `{name}`: {}", refusal.text())
                        }
                        _ => refusal.text().into(),
                    };
                    self.report_task(
                        task,
                        Some(&agent_id),
                        status::refused(refusal, in_group, aware),
                        message,
                    );
                }
                Subject::Conversion { given, outcomes: count } => {
                    let refusal = outcomes.by_ref().take(count).fold(None, Option::or);
                    let state = if refusal.is_some() {
                        OperationState::OperationError
                    } else {
                        OperationState::OperationFinished
                    };
                    self.report_operation(
                        given,
                        Some(&agent_id),
                        state,
                        refusal.map(|refusal| refusal.text().into()),
                    );
                }
            }
        }
        for (subject, field) in plan.invalid {
            self.adapter.refuse(field.path);
            match subject {
                Subject::Task { task, in_group } => {
                    let outcome = status::refused(Refusal::InvalidSpec, in_group, aware);
                    self.report_task(task, Some(&agent_id), outcome, field.to_string());
                }
                Subject::Conversion { given, .. } => {
                    self.report_operation(
                        given,
                        Some(&agent_id),
                        OperationState::OperationError,
                        Some(field.to_string()),
                    );
                }
            }
        }
        Ok(())
    }

    pub(super) fn forget_offers(&self, offers: &[OfferId]) {
        let mut state = self.session.state();
        offers.iter().for_each(|id| drop(state.offers.remove(id)));
    }

    /// Returns the valid offers without a filter, and reports all operations as dropped.
    async fn invalid_offers(&self, request: &scheduler::Accept, why: &str) -> Result<(), Failure> {
        self.decline(&request.offer_ids, 0).await?;
        let seen = self.seen().await?;
        let state = status::known_state(TaskState::TaskDropped, self.session.is_partition_aware());
        let message = format!("Task launched with invalid offers: {why}");
        for given in &request.operations {
            // A task that exists was launched by an earlier attempt of this call, possibly at another leader.
            for task in tasks_of(given).iter().filter(|task| self.task(&seen, &task.task_id).is_none()) {
                self.report_task(task, None, (state, Reason::InvalidOffers), message.clone());
            }
            self.report_operation(
                given,
                None,
                OperationState::OperationError,
                Some(format!("Invalid offers: {why}")),
            );
        }
        Ok(())
    }

    fn report_task(
        &self,
        task: &v1::TaskInfo,
        agent: Option<&str>,
        outcome: (TaskState, Reason),
        message: String,
    ) {
        let agent_id = task.agent_id.clone().or_else(|| agent.map(Into::into));
        self.session.send(&update(status::unrecorded(task.task_id.clone(), agent_id, outcome, message)));
    }

    /// Only an operation with an id gets a status. It has no uuid, so it is sent once and is not acknowledged.
    fn report_operation(
        &self,
        given: &v1::Operation,
        agent: Option<&str>,
        state: OperationState,
        message: Option<String>,
    ) {
        let Some(id) = &given.id else {
            return message
                .into_iter()
                .for_each(|why| tracing::debug!(why, "refused an operation of a Mesos framework"));
        };
        let converted = match (state, &given.reserve, &given.create) {
            (OperationState::OperationFinished, Some(reserve), _) => reserve.resources.clone(),
            (OperationState::OperationFinished, _, Some(create)) => create.volumes.clone(),
            _ => Vec::new(),
        };
        self.session.send(&operation_update(v1::OperationStatus {
            operation_id: Some(id.clone()),
            state: state.into(),
            message,
            converted_resources: converted,
            agent_id: agent.map(Into::into),
        }));
    }
}

/// The ids of offers that can be used together, and what they have in common.
fn combine(offers: Vec<(OfferId, Held)>) -> Result<(Vec<OfferId>, Held), &'static str> {
    let first = offers.first().ok_or("no offer is given")?.1.clone();
    if offers.iter().any(|(_, held)| (held.agent, &held.role) != (first.agent, &first.role)) {
        return Err("the offers must be of one agent and one role");
    }
    let ids: BTreeSet<OfferId> = offers.iter().map(|(id, _)| *id).collect();
    if ids.len() < offers.len() {
        Err("an offer is listed twice")
    } else {
        Ok((ids.into_iter().collect(), first))
    }
}
