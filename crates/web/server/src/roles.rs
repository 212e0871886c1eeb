//! Roles: their REST reads, page and form.

use std::collections::BTreeMap;

use axum::response::Response;
use proffer_pages::data::{Frame, RoleRow, Roles, Sort};
use proffer_queries::{View, roles};
use proffer_records::Role;
use proffer_wire::admin::v1 as pb;
use proffer_wire::operations::{Given, Rpc, Value};

use super::api::Asked;
use super::gather::cell;
use super::reply::{self, List, One};
use super::service_pages::sentences;
use super::session::{field, lead_to};
use super::{Connection, Fault, Web, orders, sort, unsent};

pub(super) async fn list(asked: Asked) -> Result<List<Role>, Fault> {
    let request = pb::ListRolesRequest { read: None, page: asked.page()? };
    let answer = asked.web.admin().list_roles(asked.request(request)).await?.into_inner();
    Ok(reply::list(answer.roles.into_iter().map(Role::from), answer.next, answer.view))
}

pub(super) async fn one(asked: Asked) -> Result<One<Role>, Fault> {
    let request = pb::GetRoleRequest { read: None, role: asked.part("role").into() };
    let answer = asked.web.admin().get_role(asked.request(request)).await?.into_inner();
    Ok(One(answer.role.unwrap_or_default().into()))
}

/// The data of `/ui/roles`. `edited` is the role whose form is open; empty for any role.
pub(super) fn gather(view: &View, order: &Sort, edited: Option<String>) -> Roles {
    let row = |role: Role| (role.name.clone(), RoleRow { role, frameworks: Vec::new(), volumes: (0, 0) });
    let mut found: BTreeMap<String, RoleRow> =
        roles::list(view).into_iter().map(Role::from).map(row).collect();
    for framework in view.registry.frameworks().filter(|framework| !framework.is_completed()) {
        for role in view.registry.roles_of(framework) {
            if let Some(row) = found.get_mut(role.as_str()) {
                row.frameworks.push((framework.id.text(cell(view)), framework.info.name.clone()));
            }
        }
    }
    for volume in view.registry.volumes() {
        for role in volume.info.name.role().lineage() {
            let unused = || row(Role::unused(role.as_str())).1;
            let (count, size) = &mut found.entry(role.to_string()).or_insert_with(unused).volumes;
            (*count, *size) = (*count + 1, size.saturating_add(volume.info.bytes));
        }
    }
    let edited =
        edited.map(|name| found.get(&name).map_or_else(|| Role::unused(&name), |row| row.role.clone()));
    Roles { roles: sort::roles(&found.into_values().collect::<Vec<_>>(), order), edited }
}

/// Performs the form of `/ui/roles`, or shows it again with the error.
pub(super) async fn act(
    web: &Web,
    connection: &Connection,
    form: &[u8],
    request: [u8; 16],
) -> Result<Response, Fault> {
    let problem = match set(web, connection, form, request).await {
        Err(Fault::Problem(problem)) if problem.status != 403 => problem,
        other => return other.map(|()| lead_to("/ui/roles")),
    };
    let _place = connection.admit(Rpc::ListFrameworks)?;
    let roles = gather(&web.master.view(connection.sight()).await?, &Sort::default(), None);
    unsent::page(web, connection, problem.status, |frame| {
        let frame = Frame { sort: Sort::new("", "/ui/roles".into()), ..frame.clone() };
        proffer_pages::roles_refused(&frame, &roles, &unsent::typed("", form), sentences(&problem))
    })
    .await
}

async fn set(web: &Web, connection: &Connection, form: &[u8], request: [u8; 16]) -> Result<(), Fault> {
    let _place = connection.admit(Rpc::SetRoles)?;
    let mut given = Given::default();
    for name in ["role", "weight", "guarantee", "limit"] {
        given.0.extend(
            Some(field(form, name)).filter(|text| !text.is_empty()).map(|text| (name, Value::Text(text))),
        );
    }
    // Only a form that has shown a role's settings may remove those that are left empty.
    for name in ["reset", "force"] {
        given.0.insert(name, Value::Boolean(!field(form, name).is_empty()));
    }
    given.0.extend((!field(form, "keep_free").is_empty()).then_some(("lend", Value::Boolean(false))));
    web.order(connection, orders::of(Rpc::SetRoles), &given, Some(request)).await
}
