//! Named networks: their REST reads and pages.

use proffer_pages::data::Frame;
use proffer_pages::{self as html, Page};
use proffer_records::{NamedNetwork, NetworkCheck, NetworkDetails};
use proffer_types::CellTag;
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::Rpc;

use super::api::{self, Asked};
use super::reply::{self, List, One};
use super::{Connection, Fault, Web};

pub(super) async fn list(asked: Asked) -> Result<List<NamedNetwork>, Fault> {
    let request = pb::ListNetworksRequest { read: None, page: asked.page()? };
    let answer = asked.web.admin().list_networks(asked.request(request)).await?.into_inner();
    Ok(reply::list(answer.networks.into_iter().map(NamedNetwork::from), answer.next, answer.view))
}

pub(super) async fn one(asked: Asked) -> Result<One<NetworkDetails>, Fault> {
    details(&asked.web, &asked.connection, asked.part("network"), asked.cell()).await.map(One)
}

pub(super) async fn check(asked: Asked) -> Result<One<NetworkCheck>, Fault> {
    test(&asked.web, &asked.connection, asked.part("network")).await.map(One)
}

async fn details(
    web: &Web,
    connection: &Connection,
    name: &str,
    cell: CellTag,
) -> Result<NetworkDetails, Fault> {
    let request = api::request(pb::GetNetworkRequest { read: None, name: name.into() }, connection);
    Ok(NetworkDetails::new(web.admin().get_network(request).await?.into_inner(), cell))
}

async fn test(web: &Web, connection: &Connection, name: &str) -> Result<NetworkCheck, Fault> {
    let request = api::request(pb::CheckNetworkRequest { name: name.into() }, connection);
    Ok(web.admin().check_network(request).await?.into_inner().into())
}

/// `/ui/networks/TEAM/NAME`. A test sends packets, so it runs only on request.
pub(super) async fn page(
    web: &Web,
    connection: &Connection,
    frame: Frame,
    (name, cell): (String, CellTag),
    is_checked: bool,
) -> Result<Page, Fault> {
    let details = details(web, connection, &name, cell).await?;
    let _place = is_checked.then(|| connection.admit(Rpc::CheckNetwork)).transpose()?;
    let check = if is_checked { Some(test(web, connection, &name).await?) } else { None };
    Ok(html::network(&frame, &details, check.as_ref()))
}
