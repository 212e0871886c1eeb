//! Orders that the masters check against the current grants and limits of a project's author.

use proffer_client::RefusedKind;
use proffer_client::admin::Error;
use proffer_client::delegation::{Order, delegate};
use proffer_projects::Author;
use proffer_types::{ErrorReason, Sight};
use proffer_wire::delegation::v1::DelegateResponse;
use proffer_wire::proxy::v1::Principal;

use crate::Services;
use crate::api::fault::Fault;

async fn send(
    services: &Services,
    author: Option<&Author>,
    order: Option<Order>,
) -> Result<DelegateResponse, Error> {
    let author = author.map(|it| Principal { name: it.name.clone(), kind: it.kind, ..Principal::default() });
    Box::pin(delegate(&services.jobs.admin, author, order)).await
}

fn fault(error: Error) -> Fault {
    let Some(refused) = error.refused() else { return Fault::new(503, error) };
    let reason = ErrorReason::from_name(&refused.reason);
    let status = match refused.kind {
        _ if matches!(reason, Some(ErrorReason::AgentUnreachable | ErrorReason::ConnectionLost)) => 503,
        RefusedKind::Unimplemented => {
            let cause = "the leading master is too old to store a project's secrets, volumes or network";
            return Fault::conflict(cause, "upgrade all masters, and add the project again");
        }
        RefusedKind::Invalid | RefusedKind::OutOfRange => 422,
        RefusedKind::Denied => 403,
        _ => 409,
    };
    Fault::new(status, refused)
}

/// Without an author, the daemon acts for itself.
pub(super) async fn order(
    services: &Services,
    author: Option<&Author>,
    order: Order,
) -> Result<DelegateResponse, Fault> {
    send(services, author, Some(order)).await.map_err(fault)
}

/// The author's current grants; `None` if the cluster has none, or its leader is of release 0.5.
pub(super) async fn sight(services: &Services, author: &Author) -> Result<Option<Sight>, Fault> {
    if !services.view().secured {
        return Ok(None);
    }
    match send(services, Some(author), None).await {
        Err(error) if error.refused().is_some_and(|it| it.kind == RefusedKind::Unimplemented) => Ok(None),
        other => {
            let (caller, rights) = other.map_err(fault)?.author.unwrap_or_default().into_parts();
            Ok(Some(Sight::new(caller, rights)))
        }
    }
}
