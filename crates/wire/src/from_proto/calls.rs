//! Converts the requests of frameworks into [`Call`]s, or lists the fields that are wrong.

use std::collections::BTreeSet;

use std::sync::Arc;

use proffer_types::call::{AcceptCallPart, Call, ConnectionId};
use proffer_types::command::{Ack, CallId, Launch, Member, Operation};
use proffer_types::limits::{
    ACCEPT_CONVERSIONS_MAX, ACCEPT_TASKS_MAX, EXECUTOR_MESSAGE_BYTES_MAX, FILTER_DEFAULT_MS, FILTER_MAX_MS,
    GROUP_BYTES_MAX, GROUP_TASKS_MAX, SPEC_BYTES_MAX,
};
use proffer_types::record::TaskSpec;
use proffer_types::{AgentId, FrameworkId, LaunchId, SessionId};

use super::frameworks::{framework_info, roles};
use super::offers::offer_ids;
use super::resources::Attributions;
use super::tasks::{executor_id, kill_grace, task_id, task_launch, task_spec};
use super::{id, request_id};
use crate::content::content_hash;
use crate::malformed::{Malformed, Path, Problems, parse};
use crate::scheduler::v1 as pb;
use pb::operation::Operation as Given;

const ROOT: Path<'static> = Path::Root;

/// Converts a Subscribe; `connection` is its event stream.
pub fn subscribe(request: pb::SubscribeRequest, connection: ConnectionId) -> Result<Call, Malformed> {
    parse(|problems| {
        let info = framework_info(request.info, &ROOT.field("info"), problems);
        let framework = match request.framework_id {
            None => Some(None),
            Some(given) => id(given, ROOT.field("framework_id"), problems).map(|id| Some(FrameworkId(id))),
        };
        let session = match request.session {
            None => Some(None),
            Some(_) if request.framework_id.is_none() => problems
                .invalid(ROOT.field("session"), "requires the framework_id that the session belongs to"),
            Some(given) => id(given, ROOT.field("session"), problems).map(|id| Some(SessionId(id))),
        };
        let origin = request_id(&request.origin, ROOT.field("origin"), problems);
        let suppressed = roles(request.suppressed_roles, &ROOT, "suppressed_roles", problems);
        let (info, suppressed) = (info?, suppressed?);
        if let Some(i) = suppressed.iter().position(|role| !info.roles.contains(role)) {
            problems.invalid::<()>(ROOT.item("suppressed_roles", i), "is not one of info.roles");
        }
        Some(Call::Subscribe {
            connection,
            framework: framework?,
            session: session?,
            origin: origin?,
            info,
            suppressed,
            last_seq: request.last_seq,
        })
    })
}

/// Converts an Accept.
pub fn accept(mut request: pb::AcceptRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let content = accept_hash(&mut request);
        let call = call_id(header, content, problems);
        let filter_ms = filter(request.filter_ms, problems);
        if request.parts.is_empty() {
            problems.invalid::<()>(ROOT.field("parts"), "must not be empty");
        }
        let operations = request.parts.iter().flat_map(|part| &part.operations);
        let conversions =
            operations.clone().filter(|given| matches!(given.operation, Some(Given::Convert(_))));
        if conversions.count() > ACCEPT_CONVERSIONS_MAX {
            let text = format_args!(
                "contain more than {ACCEPT_CONVERSIONS_MAX} operations on reservations and volumes"
            );
            return problems.invalid(ROOT.field("parts"), text);
        }
        let tasks: usize = operations
            .map(|operation| match &operation.operation {
                Some(Given::Launch(launch)) => launch.tasks.len(),
                Some(Given::LaunchGroup(group)) => group.members.len(),
                Some(Given::Convert(_)) | None => 0,
            })
            .sum();
        if tasks > ACCEPT_TASKS_MAX {
            return problems.invalid(
                ROOT.field("parts"),
                format_args!("contain {tasks} tasks, the limit of one call is {ACCEPT_TASKS_MAX}"),
            );
        }
        let mut seen = BTreeSet::new();
        let mut parts = Vec::with_capacity(request.parts.len());
        for (i, given) in request.parts.into_iter().enumerate() {
            parts.extend(part(given, &ROOT.item("parts", i), &mut seen, problems));
        }
        Some(Call::Accept { call: call?, atomic: request.atomic, parts, filter_ms: filter_ms? })
    })
}

/// During an upgrade a retry may reach a master of 0.4, whose hash omits the fields that it does not know.
fn accept_hash(request: &mut pb::AcceptRequest) -> u64 {
    fn visit(request: &mut pb::AcceptRequest, mut each: impl FnMut(&mut crate::common::v1::TaskSpec)) {
        for operation in request.parts.iter_mut().flat_map(|part| &mut part.operations) {
            let (single, members) = match &mut operation.operation {
                Some(Given::Launch(launch)) => (launch.spec.as_mut(), &mut [][..]),
                Some(Given::LaunchGroup(group)) => (None, &mut group.members[..]),
                Some(Given::Convert(_)) | None => continue,
            };
            for spec in single.into_iter().chain(members.iter_mut().flat_map(|member| &mut member.spec)) {
                each(spec);
                spec.executor
                    .iter_mut()
                    .flat_map(|executor| executor.spec.as_deref_mut())
                    .for_each(&mut each);
            }
        }
    }
    let mut taken = std::collections::VecDeque::new();
    visit(request, |spec| taken.push_back((spec.membership.take(), spec.host_access.take())));
    let hash = content_hash(b"accept", request);
    visit(request, |spec| (spec.membership, spec.host_access) = taken.pop_front().unwrap_or_default());
    hash
}

fn part(
    given: pb::accept_request::Part,
    at: &Path<'_>,
    seen: &mut BTreeSet<proffer_types::OfferId>,
    problems: &mut Problems,
) -> Option<AcceptCallPart> {
    let offers = offer_ids(given.offer_ids, at, seen, problems);
    let mut operations = Vec::with_capacity(given.operations.len());
    for (i, operation) in given.operations.into_iter().enumerate() {
        operations.extend(self::operation(operation, &at.item("operations", i), problems));
    }
    Some(AcceptCallPart { offers: offers?, operations })
}

/// Converts one operation of an Accept, for callers that must refuse operations separately.
pub fn accept_operation(given: pb::Operation) -> Result<Operation, Malformed> {
    parse(|problems| operation(given, &ROOT, problems))
}

fn operation(operation: pb::Operation, at: &Path<'_>, problems: &mut Problems) -> Option<Operation> {
    match operation.operation {
        // Protobuf drops an operation that this version does not know.
        None => problems.unsupported(
            *at,
            "this operation is not supported by this version; supported: launch, launch_group, convert",
        ),
        Some(Given::Launch(given)) => launch(given, &at.field("launch"), problems).map(Operation::Launch),
        Some(Given::Convert(given)) => {
            super::volumes::conversion(given, &at.field("convert"), problems).map(Operation::Convert)
        }
        Some(Given::LaunchGroup(given)) => {
            group(given, &at.field("launch_group"), problems).map(Operation::LaunchGroup)
        }
    }
}

fn launch(given: pb::Launch, at: &Path<'_>, problems: &mut Problems) -> Option<Launch> {
    let spec = kept_spec(given.spec, at, problems);
    if given.tasks.is_empty() {
        problems.invalid::<()>(at.field("tasks"), "must not be empty");
    }
    let mut tasks = Vec::with_capacity(given.tasks.len());
    for (i, task) in given.tasks.into_iter().enumerate() {
        tasks.extend(task_launch(task, &at.item("tasks", i), problems).map(Ok));
    }
    Some(Launch { spec: spec?, tasks })
}

fn group(given: pb::LaunchGroup, at: &Path<'_>, problems: &mut Problems) -> Option<Vec<Member>> {
    let size = given.members.len();
    if size == 0 || size > GROUP_TASKS_MAX {
        let text = format_args!("must be 1 to {GROUP_TASKS_MAX}, got {size}");
        return problems.invalid(at.field("members"), text);
    }
    let mut members = Vec::with_capacity(size);
    let mut bytes = 0;
    for (i, member) in given.members.into_iter().enumerate() {
        let at = at.item("members", i);
        let spec = kept_spec(member.spec, &at, problems);
        let task = match member.task {
            Some(task) => task_launch(task, &at.field("task"), problems),
            None => problems.invalid(at.field("task"), "must be given"),
        };
        let (Some(spec), Some(task)) = (spec, task) else { continue };
        let first: Option<&Member> = members.first();
        if first.is_some_and(|first| first.spec.executor != spec.executor) {
            let text = "must equal that of members[0]: all members of a group must use the same executor";
            problems.invalid::<()>(at.field("spec").field("executor"), text);
        }
        bytes += spec.plain_bytes();
        bytes += task.env.iter().map(|(name, value)| (name.len() + value.len()) as u64).sum::<u64>();
        members.push(Member { spec, task: Ok(task) });
    }
    if bytes > GROUP_BYTES_MAX as u64 {
        let text = format_args!("take {bytes} bytes together, the limit is {GROUP_BYTES_MAX}");
        return problems.invalid(at.field("members"), text);
    }
    (members.len() == size).then_some(members)
}

/// Checks a spec as an Accept would, without needing an offer.
pub fn check_spec(spec: &TaskSpec) -> Result<(), Malformed> {
    lone_spec(crate::to_proto::task_spec(spec)).map(drop)
}

/// Converts a spec outside of an Accept.
pub fn lone_spec(given: crate::common::v1::TaskSpec) -> Result<Arc<TaskSpec>, Malformed> {
    parse(|problems| kept_spec(Some(given), &Path::Root, problems))
}

/// Converts a spec and checks its size in the replicated state.
fn kept_spec(
    given: Option<crate::common::v1::TaskSpec>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Arc<TaskSpec>> {
    let spec = task_spec(given, &at.field("spec"), Attributions::Refused, problems)?;
    // There, every string and list has a length in front, so that many short ones take more than in the request.
    let kept = spec.limited_bytes();
    if kept > SPEC_BYTES_MAX as u64 {
        let text = format_args!("takes {kept} bytes when stored, the limit is {SPEC_BYTES_MAX}");
        return problems.invalid(at.field("spec"), text);
    }
    Some(spec)
}

/// Converts a Decline.
pub fn decline(request: pb::DeclineRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let sender = sender(request.call, problems);
        let offers = offer_ids(request.offer_ids, &ROOT, &mut BTreeSet::new(), problems);
        let filter_ms = filter(request.filter_ms, problems);
        let (framework, session) = sender?;
        Some(Call::Decline { framework, session, offers: offers?, filter_ms: filter_ms? })
    })
}

/// Converts a Suppress.
pub fn suppress(mut request: pb::SuppressRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"suppress", &request), problems);
        let roles = roles(request.roles, &ROOT, "roles", problems);
        Some(Call::Suppress { call: call?, roles: roles? })
    })
}

/// Converts a Revive.
pub fn revive(mut request: pb::ReviveRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"revive", &request), problems);
        let roles = roles(request.roles, &ROOT, "roles", problems);
        Some(Call::Revive { call: call?, roles: roles? })
    })
}

/// Converts a Kill.
pub fn kill(mut request: pb::KillRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"kill", &request), problems);
        let task = task_id(&request.task_id, ROOT.field("task_id"), problems);
        let grace_ms = kill_grace(request.grace_ms, ROOT.field("grace_ms"), problems);
        Some(Call::Kill { call: call?, task: task?, grace_ms: grace_ms? })
    })
}

/// Converts a ShutdownExecutor.
pub fn shutdown_executor(mut request: pb::ShutdownExecutorRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"shutdown_executor", &request), problems);
        let agent = id(request.agent_id, ROOT.field("agent_id"), problems);
        let executor = executor_id(&request.executor_id, ROOT.field("executor_id"), problems);
        Some(Call::ShutdownExecutor { call: call?, agent: AgentId(agent?), executor: executor? })
    })
}

/// Converts a SendMessage.
pub fn send_message(request: pb::SendMessageRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let sender = sender(request.call, problems);
        let agent = id(request.agent_id, ROOT.field("agent_id"), problems);
        let executor = executor_id(&request.executor_id, ROOT.field("executor_id"), problems);
        let bytes = request.data.len();
        if bytes > EXECUTOR_MESSAGE_BYTES_MAX {
            let text = format_args!("has {bytes} bytes, the limit is {EXECUTOR_MESSAGE_BYTES_MAX}");
            return problems.invalid(ROOT.field("data"), text);
        }
        let (framework, session) = sender?;
        let (agent, executor) = (AgentId(agent?), executor?);
        Some(Call::SendMessage { framework, session, agent, executor, data: request.data.into() })
    })
}

/// Converts an UpdateFramework.
pub fn update_framework(mut request: pb::UpdateFrameworkRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"update_framework", &request), problems);
        let info = framework_info(request.info, &ROOT.field("info"), problems);
        Some(Call::UpdateFramework { call: call?, info: info? })
    })
}

/// Converts an Acknowledge.
pub fn acknowledge(mut request: pb::AcknowledgeRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"acknowledge", &request), problems);
        let mut acks = Vec::with_capacity(request.acks.len());
        for (i, ack) in request.acks.into_iter().enumerate() {
            let launch = id(ack.launch_id, ROOT.item("acks", i).field("launch_id"), problems);
            acks.extend(launch.map(|launch| Ack {
                launch: LaunchId(launch),
                master_seq: ack.master_seq,
                task_seq: ack.task_seq,
            }));
        }
        Some(Call::Acknowledge { call: call?, acks })
    })
}

/// Converts a Reconcile.
pub fn reconcile(request: pb::ReconcileRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let sender = sender(request.call, problems);
        let mut tasks = Vec::with_capacity(request.task_ids.len());
        for (i, name) in request.task_ids.iter().enumerate() {
            tasks.extend(task_id(name, ROOT.item("task_ids", i), problems));
        }
        let (framework, session) = sender?;
        Some(Call::Reconcile { framework, session, tasks })
    })
}

/// Converts a Teardown.
pub fn teardown(mut request: pb::TeardownRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"teardown", &request), problems);
        Some(Call::Teardown { call: call? })
    })
}

pub(super) fn call_id(
    header: Option<pb::CallHeader>,
    content: u64,
    problems: &mut Problems,
) -> Option<CallId> {
    let seq = header.map(|h| (h.seq, h.done_below)).unwrap_or_default();
    let (framework, session) = sender(header, problems)?;
    let (seq, done_below) = seq;
    if seq > 0 && done_below > seq {
        let at = ROOT.field("call");
        return problems.invalid(at.field("done_below"), "must not exceed seq, which has no response yet");
    }
    Some(CallId { framework, session, seq, done_below, content })
}

pub(super) fn sender(
    header: Option<pb::CallHeader>,
    problems: &mut Problems,
) -> Option<(FrameworkId, SessionId)> {
    let at = ROOT.field("call");
    let Some(header) = header else { return problems.invalid(at, "must be given") };
    let framework = id(header.framework_id, at.field("framework_id"), problems);
    let session = id(header.session, at.field("session"), problems);
    Some((FrameworkId(framework?), SessionId(session?)))
}

fn filter(filter_ms: Option<u64>, problems: &mut Problems) -> Option<u64> {
    match filter_ms {
        Some(ms) if ms > FILTER_MAX_MS => problems
            .invalid(ROOT.field("filter_ms"), format_args!("must be at most {FILTER_MAX_MS} (365 days)")),
        filter_ms => Some(filter_ms.unwrap_or(FILTER_DEFAULT_MS)),
    }
}
