//! SUBSCRIBE.

use std::sync::{Arc, Mutex};

use axum::response::Response;
use http::HeaderValue;
use http::request::Parts;
use proffer_mesos_wire::Media;
use proffer_mesos_wire::v1::scheduler::{self, Event, event::Type};
use proffer_types::call::ConnectionId;
use proffer_types::command::{CallId, Rejection};
use proffer_types::event::Refused;
use proffer_types::{RequestId, Role, Sight, names};
use proffer_web::Connection;
use proffer_wire::from_proto;
use proffer_wire::scheduler::v1 as native;
use tokio::sync::mpsc;

use super::STREAM_ID;
use super::events::{Pump, REMOVED};
use super::session::{Session, State, error, event};
use crate::convert::framework::{self, Profile};
use crate::convert::{BadField, bad, ids};
use crate::transport::{self, HEARTBEAT};
use crate::{Adapter, Failure, Item};

/// Records that wait for the connection.
const RECORDS_MAX: usize = 64;

/// Why there is no subscription.
enum Refusal {
    /// The text of an ERROR event, after which clients give up.
    Final(String),
    Field(BadField),
    Failure(Failure),
}

impl From<BadField> for Refusal {
    fn from(field: BadField) -> Self {
        Self::Field(field)
    }
}

impl From<Refused> for Refusal {
    fn from(refused: Refused) -> Self {
        match refused {
            Refused::Rejected(Rejection::FrameworkCompleted | Rejection::UnknownFramework) => {
                Self::Final(REMOVED.into())
            }
            // A concurrent subscription created the framework with this alias; a retry finds it.
            Refused::Rejected(Rejection::SessionFenced) => Self::retry(),
            other => match Failure::from(other) {
                Failure::OutcomeUnknown => Self::retry(),
                Failure::Plain { status: 400 | 404 | 409, text } => Self::Final(text),
                failure => Self::Failure(failure),
            },
        }
    }
}

impl Refusal {
    fn retry() -> Self {
        Self::Failure(Failure::new(503, "The subscription was interrupted: subscribe again"))
    }
}

pub(super) async fn subscribe(
    adapter: &Adapter,
    parts: &Parts,
    caller: &Connection,
    media: Media,
    request: scheduler::Subscribe,
) -> Result<Response, Failure> {
    let (records, body) = mpsc::channel(RECORDS_MAX);
    let stream_id = stream_id(random()?);
    let text = match open(adapter, caller, (media, stream_id.clone()), request, records.clone()).await {
        Ok(()) => None,
        Err(Refusal::Final(text)) => Some(text),
        Err(Refusal::Field(field)) => {
            adapter.refuse(field.path);
            Some(field.to_string())
        }
        Err(Refusal::Failure(Failure::Denied { text, .. })) => {
            adapter.audit_refusal(caller, parts, &text);
            Some(format!("Not authorized: {text}"))
        }
        Err(Refusal::Failure(failure)) => return Err(failure),
    };
    if let Some(text) = text {
        let _ = records.try_send(media.record(&error(text)));
    }
    let mut response = transport::stream(media, body, media.record(&event(Type::Heartbeat)));
    response.headers_mut().extend(
        HeaderValue::try_from(stream_id).ok().map(|id| (http::HeaderName::from_static(STREAM_ID), id)),
    );
    Ok(response)
}

async fn open(
    adapter: &Adapter,
    caller: &Connection,
    (media, stream_id): (Media, String),
    request: scheduler::Subscribe,
    records: mpsc::Sender<Vec<u8>>,
) -> Result<(), Refusal> {
    let mut profile = Profile::new(request)?;
    let sight = caller.sight();
    let (connection, mut events) = adapter.driver.open();
    let call = prepare(adapter, &mut profile, &sight, connection).await?;
    let opened_at = adapter.driver.call(sight.clone(), call).await?.index();
    let mut items = events.next().await.map_err(|_| Refusal::retry())?;
    let Some(Item::Open { framework, session, state }) = items.first_mut() else {
        return Err(Refusal::retry());
    };
    let cell = ids::cell(state);
    let framework_id = state.framework(*framework).map(|record| ids::framework_text(record, cell));
    let framework_id = framework_id.ok_or_else(Refusal::retry)?;
    profile.info.id = Some(framework_id.as_str().into());
    let subscribed = scheduler::Subscribed {
        framework_id: framework_id.as_str().into(),
        heartbeat_interval_seconds: Some(HEARTBEAT.as_secs_f64()),
        master_info: Some(adapter.master_info(state)),
    };
    let session = Arc::new(Session {
        framework_id,
        stream_id,
        header: CallId { framework: *framework, session: *session, ..Default::default() },
        opened_at,
        owner: sight.caller().party(),
        cell,
        media,
        hang_up: caller.hang_up(),
        is_leaving: false.into(),
        has_backlog: Default::default(),
        state: Mutex::new(State::new(profile)),
    });
    let _ =
        records.try_send(media.record(&Event { subscribed: Some(subscribed), ..event(Type::Subscribed) }));
    adapter.sessions.insert(&session);
    tokio::spawn(Pump { adapter: adapter.clone(), sight, session, events, records }.run(items));
    Ok(())
}

/// Builds the call. The broker decides whether the caller may use the framework that the id names.
async fn prepare(
    adapter: &Adapter,
    profile: &mut Profile,
    sight: &Sight,
    connection: ConnectionId,
) -> Result<proffer_types::call::Call, Refusal> {
    let seen = adapter.master.seen(Sight::master()).await?;
    let cell = ids::cell(&seen);
    let id = profile.info.id.take().map(|id| id.value).filter(|id| !id.is_empty());
    let known = id.as_deref().and_then(|id| ids::find_framework(&seen, id));
    let mut origin = RequestId(random().map_err(Refusal::Failure)?);
    let alias = match (known, id.as_deref()) {
        (Some(known), _) => ids::alias(known, cell),
        (None, Some(id)) if ids::own_framework(id, cell).is_some() => {
            return Err(Refusal::Final(REMOVED.into()));
        }
        (None, Some(id)) => {
            names::check_name(id).map_err(|why| bad("framework_info.id", why))?;
            origin = ids::alias_origin(id);
            Some(id)
        }
        (None, None) => None,
    };
    if let Some(before) = known
        .filter(|known| known.owner.is(sight.caller()) && !known.is_completed())
        .and_then(framework::stored)
    {
        if before.principal != profile.info.principal {
            return Err(
                bad("framework_info.principal", "Changing framework's principal is not allowed").into()
            );
        }
        (profile.info.user, profile.info.checkpoint) = (before.user, before.checkpoint);
    }
    let request = native::SubscribeRequest {
        task_checksums: Vec::new(),
        info: Some(profile.to_native(known.map_or("", |known| &known.info.user), alias)),
        framework_id: known.map(|known| known.id.0),
        origin: origin.0.to_be_bytes().to_vec().into(),
        suppressed_roles: profile.suppressed_roles().iter().map(Role::to_string).collect(),
        ..Default::default()
    };
    Ok(from_proto::subscribe(request, connection).map_err(|why| bad("framework_info", why))?)
}

fn random() -> Result<u128, Failure> {
    let mut bytes = [0; 16];
    getrandom::fill(&mut bytes).map_err(|_| Failure::new(503, "The master has no random numbers"))?;
    Ok(u128::from_be_bytes(bytes))
}

/// A version 4 UUID.
fn stream_id(random: u128) -> String {
    let hex = format!("{random:032x}");
    format!("{}-{}-4{}-8{}-{}", &hex[..8], &hex[8..12], &hex[13..16], &hex[17..20], &hex[20..])
}
