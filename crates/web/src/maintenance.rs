//! Orders of operators about agents, from REST and from the forms of the dashboard.

use proffer_view::text;
use proffer_wire::admin::v1 as pb;
use serde_json::{Map, Value};

use super::Connection;
use super::problem::Problem;
use super::query::invalid;
use super::routes::Op;
use super::{Fault, Web, api};

/// How long an agent's tasks have to leave unless the request says otherwise (milliseconds).
pub(super) const DEADLINE_MS: u64 = 600_000;

impl Web {
    /// Has an agent's tasks leave.
    pub(super) async fn drain(
        &self,
        connection: &Connection,
        drain: pb::DrainAgentRequest,
        request: Option<[u8; 16]>,
    ) -> Result<(), Fault> {
        let call = Some(self.call(request).await?);
        self.admin().drain_agent(api::request(pb::DrainAgentRequest { call, ..drain }, connection)).await?;
        Ok(())
    }

    /// Gives an agent no more tasks.
    pub(super) async fn deactivate(
        &self,
        connection: &Connection,
        agent_id: u64,
        request: Option<[u8; 16]>,
    ) -> Result<(), Fault> {
        let call = Some(self.call(request).await?);
        let deactivate = pb::DeactivateAgentRequest { call, agent_id };
        self.admin().deactivate_agent(api::request(deactivate, connection)).await?;
        Ok(())
    }

    /// Gives an agent tasks again.
    pub(super) async fn reactivate(
        &self,
        connection: &Connection,
        agent_id: u64,
        windows: bool,
        request: Option<[u8; 16]>,
    ) -> Result<(), Fault> {
        let call = Some(self.call(request).await?);
        let reactivate = pb::ReactivateAgentRequest { call, agent_id, windows };
        self.admin().reactivate_agent(api::request(reactivate, connection)).await?;
        Ok(())
    }

    /// Makes the call of a REST route about an agent.
    pub(super) async fn order_service(
        &self,
        connection: &Connection,
        op: Op,
        agent_id: u64,
        fields: &Map<String, Value>,
    ) -> Result<(), Fault> {
        match op {
            Op::DrainAgent => self.drain(connection, drain(agent_id, fields)?, None).await,
            Op::DeactivateAgent => self.deactivate(connection, agent_id, None).await,
            Op::ReactivateAgent => self.reactivate(connection, agent_id, yes(fields, "windows")?, None).await,
            _ => {
                let call = Some(self.call(None).await?);
                let with_tasks = yes(fields, "with_tasks")?;
                let remove = pb::RemoveAgentRequest { call, agent_id, with_tasks };
                self.admin().remove_agent(api::request(remove, connection)).await?;
                Ok(())
            }
        }
    }
}

fn drain(agent_id: u64, fields: &Map<String, Value>) -> Result<pb::DrainAgentRequest, Problem> {
    let begins_at = match fields.get("begins_at") {
        None | Some(Value::Null) => None,
        Some(value) => {
            let at = value.as_str().and_then(text::parse_time);
            Some(at.ok_or_else(|| invalid("begins_at", "must be a time such as 2026-12-24T02:00:00Z"))?)
        }
    };
    let window = match (begins_at, count(fields, "length_ms")?) {
        (None, None) => None,
        (Some(begins_ms), Some(length_ms)) => Some(pb::drain_agent_request::Window { begins_ms, length_ms }),
        _ => return Err(invalid("length_ms", "must be specified together with `begins_at`")),
    };
    Ok(pb::DrainAgentRequest {
        call: None,
        agent_id,
        deadline_ms: count(fields, "deadline_ms")?.unwrap_or(DEADLINE_MS),
        grace_max_ms: count(fields, "grace_max_ms")?,
        remove: yes(fields, "remove")?,
        window,
    })
}

fn count(fields: &Map<String, Value>, name: &str) -> Result<Option<u64>, Problem> {
    match fields.get(name) {
        None | Some(Value::Null) => Ok(None),
        Some(value) => value.as_u64().map(Some).ok_or_else(|| invalid(name, "must be an integer")),
    }
}

fn yes(fields: &Map<String, Value>, name: &str) -> Result<bool, Problem> {
    match fields.get(name) {
        None | Some(Value::Null) => Ok(false),
        Some(value) => value.as_bool().ok_or_else(|| invalid(name, "must be true or false")),
    }
}
