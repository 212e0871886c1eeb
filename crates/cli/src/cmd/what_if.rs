//! `proffer what-if`

use std::collections::BTreeMap;
use std::path::Path;

use proffer_client::roles::{Scenario, Workload};
use proffer_client::rows::AgentRow;
use proffer_marathon::{Operator, Options, Spec, Tree, Version, parse_document, read_json};
use proffer_records::Prediction;
use proffer_types::what_if::value_of;
use proffer_types::{Quantities, Ranges, Role};

use super::{Cluster, role, service, volume};
use crate::args::role::WhatIfArgs;
use crate::fail::{Code, Failure};
use crate::render::role::prediction;
use crate::render::{Out, text};

pub(crate) async fn what_if(cluster: &Cluster, args: WhatIfArgs, out: &Out) -> Result<(), Failure> {
    let roles = args.role.map(|role| args.settings.of(role));
    let mut scenario = Scenario { roles: Vec::from_iter(roles), ..Scenario::default() };
    if let Some((count, like)) = args.add_agents.zip(args.like) {
        scenario.add = Some((count, volume::agent(cluster, &like).await?));
    }
    for agent in &args.remove_agent {
        scenario.remove.insert(volume::agent(cluster, agent).await?);
    }
    let mut warnings = Vec::new();
    if let Some(path) = &args.file {
        let (tree, agents) = (services(path)?, cluster.admin.agents().await?);
        for service in tree.services().values() {
            scenario.workloads.push(workload(&service.spec, &agents, &mut warnings)?);
        }
    }
    let answer = cluster.admin.what_if(&scenario).await.map_err(role::refusal)?;
    let mut predicted = Prediction::new(answer, cluster.cell());
    predicted.warnings.extend(warnings);
    out.said(&predicted, &prediction(&predicted, out))
}

/// The services of a file, with the roles that `proffer service add` would give them in new groups.
fn services(path: &Path) -> Result<Tree, Failure> {
    let bytes = service::read_file(path)?;
    let is_secured = proffer_client::credentials::current().is_ok_and(|credentials| credentials.is_some());
    let options = Options { enforce_new_groups: is_secured, ..Options::default() };
    let tree = read_json(&bytes).and_then(|json| parse_document(&json)).and_then(|(document, _)| {
        let mut edit = Tree::default().edit(Version(text::now_ms()), &options);
        edit.add(document);
        edit.finish()
    });
    tree.map_err(|invalid| Failure::new(Code::Usage, text::clean(&format!("--service: {invalid}"))))
}

fn workload(spec: &Spec, agents: &[AgentRow], warnings: &mut Vec<String>) -> Result<Workload, Failure> {
    let name = spec.id().to_string();
    let invalid = |why: String| Failure::new(Code::Usage, text::clean(&format!("--service: {name}: {why}")));
    let mut max_per: BTreeMap<String, u32> = BTreeMap::new();
    for constraint in spec.constraints() {
        let most = match constraint.operator() {
            Operator::Unique => 1,
            Operator::MaxPer => constraint.count().unwrap_or(1),
            Operator::Like | Operator::Unlike | Operator::Is => continue,
            Operator::Cluster if constraint.value().is_some() => continue,
            Operator::Cluster | Operator::GroupBy => {
                warnings.push(format!("The constraint `{constraint}` of {name} is not simulated."));
                continue;
            }
        };
        max_per.entry(constraint.field().into()).and_modify(|old| *old = most.min(*old)).or_insert(most);
    }
    let is_excluded = |agent: &&AgentRow| {
        let value = |field| value_of(field, &agent.hostname, &agent.attributes);
        !spec.constraints().iter().all(|constraint| constraint.allows(value(constraint.field()).as_deref()))
    };
    let (ports, need) = (spec.ports(), spec.resources());
    let fixed = ports.iter().map(|port| u64::from(port.host_port)).filter(|port| *port > 0);
    let fixed = std::collections::BTreeSet::from_iter(fixed).into_iter().map(|port| (port, port));
    let fixed = Ranges::new("ports", fixed).map_err(|error| invalid(error.to_string()))?;
    let is_public = spec.accepts(Role::public().as_str()) && !spec.accepts("*");
    Ok(Workload {
        role: Role::new(spec.role())
            .and_then(|role| if is_public { role.on_public() } else { Ok(role) })
            .map_err(|why| invalid(why.to_string()))?,
        resources: Quantities::scalars(need.milli_cpus, need.mem_bytes, need.disk_bytes, need.milli_gpus)
            .with_ports(fixed)
            .into(),
        ports: ports.iter().filter(|port| port.host_port == 0).count() as u32,
        count: spec.instances().into(),
        excluded: agents.iter().filter(is_excluded).map(|agent| agent.id).collect(),
        max_per,
        name,
    })
}
