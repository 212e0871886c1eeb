//! `/api/v1/scheduler`.

mod accept;
mod calls;
mod delivered;
mod events;
mod session;
mod subscribe;

use axum::response::{IntoResponse, Response};
use http::StatusCode;
use http::request::Parts;
use hyper::body::Incoming;
use proffer_mesos_wire::v1::scheduler::{Call, call::Type};
use proffer_types::command::Rejection;
use proffer_types::event::{Refused, Reply};
use proffer_types::{Action, Object, Sight};
use proffer_web::Connection;
use proffer_wire::operations::Rpc;
use tonic::Status;

use crate::convert::ids;
use crate::{Adapter, Failure, transport};
use session::Session;
pub(crate) use session::Sessions;

const STREAM_ID: &str = "mesos-stream-id";

/// Clients depend on the order of these checks, which is that of Mesos.
pub(crate) async fn serve(
    adapter: &Adapter,
    parts: &Parts,
    body: Incoming,
    identified: &Result<Connection, Status>,
) -> Result<Response, Failure> {
    let caller = match admit(adapter, identified) {
        Ok(caller) => caller,
        Err(failure) => return Err(transport::discard(body, failure).await),
    };
    let mut call: Box<Call> = Box::new(transport::read_call(parts, body, caller).await?);
    validate(&call)?;
    let kind = call.r#type();
    if kind == Type::ReconcileOperations {
        transport::accepted(parts)?;
    }
    if let Some(request) = call.subscribe.take().filter(|_| kind == Type::Subscribe) {
        let media = transport::accepted(parts)?;
        if parts.headers.contains_key(STREAM_ID) {
            return Err(Failure::new(400, "Subscribe calls should not include the 'Mesos-Stream-Id' header"));
        }
        return Box::pin(subscribe::subscribe(adapter, parts, caller, media, request)).await;
    }
    let session =
        find_session(adapter, caller, call.framework_id.as_ref().map_or("", |id| &id.value)).await?;
    match transport::header(parts, STREAM_ID) {
        None => {
            return Err(Failure::new(
                400,
                "All non-subscribe calls should include the 'Mesos-Stream-Id' header",
            ));
        }
        Some(id) if id != session.stream_id => {
            return Err(Failure::new(
                400,
                "The stream ID in this request is not that of the current subscription",
            ));
        }
        Some(_) => {}
    }
    let place = match kind {
        Type::Accept => caller.admit(Rpc::Accept)?,
        Type::Message => caller.admit(Rpc::SendMessage)?,
        Type::UpdateFramework => caller.admit(Rpc::UpdateFramework)?,
        _ => caller.admit(Rpc::Kill)?,
    };
    // The call must finish, and report refused tasks, even if its client disconnects.
    let request = Request { adapter: adapter.clone(), sight: caller.sight(), session };
    let done = tokio::spawn(async move { (Box::pin(request.execute(*call)).await, place).0 });
    done.await.map_err(|_| Failure::OutcomeUnknown)??;
    Ok(if kind == Type::UpdateFramework { StatusCode::OK } else { StatusCode::ACCEPTED }.into_response())
}

fn admit<'a>(
    adapter: &Adapter,
    identified: &'a Result<Connection, Status>,
) -> Result<&'a Connection, Failure> {
    adapter.driver.check_leader()?;
    let caller = identified.as_ref().map_err(Status::clone)?;
    caller.may(Action::RunFramework, Object::Any)?;
    Ok(caller)
}

fn validate(call: &Call) -> Result<(), Failure> {
    let has_body = match call.r#type() {
        _ if call.r#type.is_none() => return Err(Failure::invalid("Expecting 'type' to be present")),
        Type::Unknown | Type::Teardown | Type::Revive | Type::Suppress => true,
        Type::Subscribe => call.subscribe.is_some(),
        Type::Accept => call.accept.is_some(),
        Type::Decline => call.decline.is_some(),
        Type::Kill => call.kill.is_some(),
        Type::Shutdown => call.shutdown.is_some(),
        Type::Acknowledge => call.acknowledge.is_some(),
        Type::Reconcile => call.reconcile.is_some(),
        Type::Message => call.message.is_some(),
        Type::Request => call.request.is_some(),
        Type::AcceptInverseOffers => call.accept_inverse_offers.is_some(),
        Type::DeclineInverseOffers => call.decline_inverse_offers.is_some(),
        Type::AcknowledgeOperationStatus => call.acknowledge_operation_status.is_some(),
        Type::ReconcileOperations => call.reconcile_operations.is_some(),
        Type::UpdateFramework => call.update_framework.is_some(),
    };
    if !has_body {
        return Err(Failure::invalid(format!(
            "Expecting '{}' to be present",
            call.r#type().as_str_name().to_lowercase()
        )));
    }
    match (call.r#type(), &call.subscribe, &call.acknowledge) {
        (Type::Unknown, ..) if call.r#type != Some(Type::Unknown.into()) => {
            Err(Failure::invalid("'type' is unknown"))
        }
        (Type::Subscribe, Some(request), _) if request.framework_info.id != call.framework_id => {
            Err(Failure::invalid("'framework_id' differs from 'subscribe.framework_info.id'"))
        }
        (Type::Subscribe, ..) => Ok(()),
        _ if call.framework_id.is_none() => Err(Failure::invalid("Expecting 'framework_id' to be present")),
        (Type::Acknowledge, _, Some(request)) if request.uuid.len() != 16 => {
            Err(Failure::invalid("'acknowledge.uuid' must have 16 bytes"))
        }
        _ => Ok(()),
    }
}

async fn find_session(
    adapter: &Adapter,
    caller: &Connection,
    id: &str,
) -> Result<std::sync::Arc<Session>, Failure> {
    let sight = caller.sight();
    if let Some(session) = adapter.sessions.get(id).filter(|session| session.owner.is(sight.caller())) {
        return Ok(session);
    }
    let seen = adapter.master.seen(Sight::master()).await?;
    let known = ids::find_framework(&seen, id)
        .filter(|found| !found.is_completed() && found.owner.is(sight.caller()));
    Err(if known.is_some() { not_subscribed() } else { unknown_framework() })
}

fn not_subscribed() -> Failure {
    Failure::new(403, "Framework is not subscribed")
}

fn unknown_framework() -> Failure {
    Failure::new(400, "Framework cannot be found")
}

/// A call of a subscribed framework.
struct Request {
    adapter: Adapter,
    sight: Sight,
    session: std::sync::Arc<Session>,
}

impl Request {
    async fn call(&self, call: proffer_types::call::Call) -> Result<Reply, Refused> {
        match self.adapter.driver.call(self.sight.clone(), call).await? {
            Reply::Accepted(answer) => {
                answer.rejected.map_or(Ok(Reply::Accepted(answer)), |why| Err(Refused::Rejected(why)))
            }
            done => Ok(done),
        }
    }

    /// Makes a call that has no result. Mesos accepts calls for tasks and executors that do not exist.
    async fn tell(&self, call: proffer_types::call::Call) -> Result<(), Failure> {
        match self.call(call).await {
            Ok(_) | Err(Refused::NotFound { .. }) => Ok(()),
            Err(Refused::Rejected(
                Rejection::UnknownTask | Rejection::UnknownExecutor | Rejection::UnknownAgent,
            )) => Ok(()),
            Err(refused) => Err(failure(refused)),
        }
    }
}

fn failure(refused: Refused) -> Failure {
    match refused {
        Refused::Rejected(Rejection::UnknownFramework | Rejection::FrameworkCompleted) => unknown_framework(),
        Refused::Rejected(Rejection::SessionFenced) => not_subscribed(),
        other => other.into(),
    }
}
