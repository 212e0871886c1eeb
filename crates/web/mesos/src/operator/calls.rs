//! `POST /api/v1`: decodes an operator's call, and serves those that only read.

use axum::response::{IntoResponse, Response};
use http::request::Parts;
use hyper::body::Incoming;
use proffer_mesos_wire::recordio::frame;
use proffer_mesos_wire::v1::master::call::Type;
use proffer_mesos_wire::v1::master::{self as pb, Call, response};
use proffer_mesos_wire::{Media, v1};
use proffer_wire::operations::Rpc;

use super::document::Document;
use super::files::File;
use super::output::{self, Chunks};
use super::records::{self, Part};
use super::{Asked, events, exec, orders, reply, roles};
use crate::{Failure, transport};

const CALL_BYTES_MAX: usize = 256 << 10;

pub(super) async fn serve(asked: &Asked, parts: &Parts, body: Incoming) -> Result<Response, Failure> {
    let is_streamed = transport::header(parts, "content-type")
        .is_some_and(|given| given.eq_ignore_ascii_case(exec::RECORDIO));
    if is_streamed && parts.method == http::Method::POST {
        return Box::pin(exec::input(asked, parts, body)).await;
    }
    let (media, body, budget) = transport::read_body(parts, body, &asked.caller).await?;
    if body.len() > CALL_BYTES_MAX {
        return Err(Failure::new(
            413,
            format!("Failed to read the body: the limit is {} KiB", CALL_BYTES_MAX >> 10),
        ));
    }
    drop(budget);
    if let Some(call) = media.decode::<v1::agent::Call>(&body).ok().filter(exec::is_complete) {
        return Box::pin(exec::serve(asked, parts, call)).await;
    }
    let call: Call = media.decode(&body)?;
    call.r#type.ok_or_else(|| missing("type"))?;
    let mut answer = pb::Response::default();
    let kind = call.r#type();
    let media = || transport::accepted(parts);
    match kind {
        Type::Subscribe => return subscribe(asked, media()?).await,
        Type::GetState => return state(asked, media()?, Rpc::ListTasks, kind, None).await,
        Type::GetTasks => return state(asked, media()?, Rpc::ListTasks, kind, Some((Part::Tasks, 13))).await,
        Type::GetExecutors => {
            return state(asked, media()?, Rpc::ListExecutors, kind, Some((Part::Executors, 12))).await;
        }
        Type::GetFrameworks => {
            return state(asked, media()?, Rpc::ListFrameworks, kind, Some((Part::Frameworks, 11))).await;
        }
        Type::GetAgents => {
            return state(asked, media()?, Rpc::ListAgents, kind, Some((Part::Agents, 10))).await;
        }
        Type::GetHealth => answer.get_health = Some(response::Health { healthy: true }),
        Type::GetFlags => answer.get_flags = Some(v1::Present {}),
        Type::GetVersion => answer.get_version = Some(response::Version { version_info: records::version() }),
        Type::GetMetrics => {
            let metrics = asked
                .metrics()
                .await?
                .into_iter()
                .map(|(name, value)| pb::Metric { name, value: Some(value) });
            answer.get_metrics = Some(response::Metrics { metrics: metrics.collect() });
        }
        Type::GetMaster => {
            let snapshot = asked.snapshot().await?;
            answer.get_master = Some(response::Master {
                master_info: Some(asked.adapter.master_info(&snapshot.view.registry)),
                start_time: Some(snapshot.started),
                elected_time: Some(snapshot.elected),
            });
        }
        Type::GetRoles => {
            answer.get_roles = Some(response::Roles {
                roles: asked
                    .compute(Rpc::ListRoles, roles::all)
                    .await?
                    .into_iter()
                    .map(roles::to_message)
                    .collect(),
            })
        }
        Type::GetWeights => {
            answer.get_weights = Some(pb::Weights {
                weight_infos: asked
                    .compute(Rpc::ListRoles, roles::all)
                    .await?
                    .into_iter()
                    .filter_map(roles::weight)
                    .collect(),
            });
        }
        Type::GetQuota => {
            let configs = asked
                .compute(Rpc::ListRoles, roles::all)
                .await?
                .into_iter()
                .filter_map(roles::quota)
                .collect();
            answer.get_quota = Some(response::Quota { status: pb::QuotaStatus { configs } });
        }
        Type::ListFiles => {
            let path = call.list_files.ok_or_else(|| missing("list_files"))?.path;
            answer.list_files =
                Some(response::ListFiles { file_infos: File::at(asked, Some(&path)).await?.list().await? });
        }
        Type::ReadFile => {
            let pb::call::ReadFile { path, offset, length } =
                call.read_file.ok_or_else(|| missing("read_file"))?;
            let file = File::at(asked, Some(&path)).await?;
            let size = file.size().await?;
            let (start, data) = file.read(size, offset, length).await?;
            // The response has no offset by which a client could notice the gap.
            if start > offset {
                return Err(Failure::new(
                    400,
                    format!("the output before offset {start} is no longer retained: read from there"),
                ));
            }
            answer.read_file = Some(response::ReadFile { size, data });
        }
        _ => return Box::pin(orders::serve(asked, call)).await,
    }
    answer.set_type(response_type(kind));
    Ok(reply(media()?, &answer))
}

pub(super) fn missing(field: &str) -> Failure {
    Failure::invalid(format!("{field} is missing"))
}

/// It has the name of the call, but not its number.
fn response_type(call: Type) -> response::Type {
    response::Type::from_str_name(call.as_str_name()).unwrap_or_default()
}

/// The whole state, or a part of it in the response's field with this number.
async fn state(
    asked: &Asked,
    media: Media,
    rpc: Rpc,
    call: Type,
    part: Option<(Part, u32)>,
) -> Result<Response, Failure> {
    let (snapshot, room) = asked.snapshot_in_memory(rpc).await?;
    let kind = response_type(call);
    Ok(asked.stream(media.name(), room, move |chunks: Chunks| async move {
        let document = Document::encode(media, (kind.as_str_name(), kind.into()), |response| match part {
            Some((part, tag)) => {
                response.message((part.name(), tag), |document| part.write(&snapshot, document))
            }
            None => response.message(("get_state", 9), |document| records::write_state(&snapshot, document)),
        });
        drop(snapshot);
        chunks.send_in_parts(document.into()).await
    }))
}

async fn subscribe(asked: &Asked, media: Media) -> Result<Response, Failure> {
    let subscription = asked.subscription()?;
    let (snapshot, room) = asked.snapshot_in_memory(Rpc::WatchEvents).await?;
    let (master, (chunks, body)) = (asked.adapter.master.clone(), Chunks::new(asked.caller.hang_up()));
    output::spawn(move || async move {
        let _subscription = subscription;
        // A record must be one chunk.
        chunks.send_holding(frame(&events::subscribed(&snapshot, media)), room).await?;
        events::follow(&*master, snapshot, media, chunks).await
    });
    Ok(([("content-type", media.name()), ("x-accel-buffering", "no")], body).into_response())
}
