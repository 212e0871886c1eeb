//! What a framework wants to launch.

use std::collections::BTreeMap;

use proffer_types::AgentId;
use proffer_types::call::Call;
use proffer_types::constraint::{Constraint, Operator};
use proffer_types::demand::{Demand, PATTERNS_MAX, Purpose, QueueEntry, Shape, check_sizes};

use super::calls::call_id;
use super::resources::{Attributions, resources};
use crate::common::v1 as pb;
use crate::content::content_hash;
use crate::malformed::{Malformed, Path, Problems, parse};
use crate::scheduler::v1::{self as scheduler, SetDemandRequest};

/// Converts a SetDemand.
pub fn set_demand(mut request: SetDemandRequest) -> Result<Call, Malformed> {
    parse(|problems| {
        let header = request.call.take();
        let call = call_id(header, content_hash(b"set_demand", &request), problems);
        let role = super::role(&request.role, Path::Root.field("role"), problems);
        let demand = match request.demand {
            Some(given) => Some(demand(given, &Path::Root.field("demand"), problems)?),
            None => None,
        };
        Some(Call::SetDemand { call: call?, role: role?, demand, queue: queue(request.queue, problems)? })
    })
}

fn queue(given: Vec<scheduler::QueueEntry>, problems: &mut Problems) -> Option<Vec<QueueEntry>> {
    let shapes = || given.iter().flat_map(|entry| &entry.demand).flat_map(|demand| &demand.shapes);
    if let Err(error) =
        check_sizes(shapes().count().max(given.len()), shapes().map(|it| it.constraints.len()).sum())
    {
        return problems.invalid(Path::Root.field("queue"), error.reason);
    }
    let (mut queue, mut patterns) = (Vec::new(), BTreeMap::new());
    for (i, given) in given.into_iter().enumerate() {
        let purpose = match given.purpose() {
            scheduler::Purpose::Replacement => Purpose::Replacement,
            scheduler::Purpose::Service => Purpose::Service,
            scheduler::Purpose::Unspecified => Purpose::Batch,
        };
        let at = Path::Root.item("queue", i);
        let demand =
            with_patterns(given.demand.unwrap_or_default(), &mut patterns, &at.field("demand"), problems)?;
        let mut entry = QueueEntry::new(given.tag, demand);
        (entry.time_limit_ms, entry.purpose) = (given.time_limit_ms, purpose);
        queue.push(entry);
    }
    match QueueEntry::validate(&queue) {
        Ok(()) => Some(queue),
        Err(error) => problems.invalid(Path::Root.field("queue"), error),
    }
}

pub(crate) fn demand(given: pb::Demand, at: &Path<'_>, problems: &mut Problems) -> Option<Demand> {
    with_patterns(given, &mut BTreeMap::new(), at, problems)
}

/// Stops at the first invalid constraint, and compiles each pattern once, which bounds the time that a call can take.
fn with_patterns(
    given: pb::Demand,
    patterns: &mut BTreeMap<String, Constraint>,
    at: &Path<'_>,
    problems: &mut Problems,
) -> Option<Demand> {
    let constraints = given.shapes.iter().map(|shape| shape.constraints.len()).sum();
    if let Err(error) = check_sizes(given.shapes.len(), constraints) {
        return problems.invalid(at.field("shapes"), error.reason);
    }

    let mut shapes = Vec::new();
    for (i, shape) in given.shapes.into_iter().enumerate() {
        let at = at.item("shapes", i);
        let mut constraints = Vec::new();
        for (i, text) in shape.constraints.into_iter().enumerate() {
            let constraint = match patterns.get(&text).cloned().map_or_else(|| text.parse(), Ok) {
                Ok(constraint) => constraint,
                Err(error) => return problems.invalid(at.item("constraints", i), error),
            };
            if matches!(constraint.operator(), Operator::Like | Operator::Unlike) {
                patterns.insert(text, constraint.clone());
            }
            if patterns.len() > PATTERNS_MAX {
                let reason =
                    format_args!("a demand may have at most {PATTERNS_MAX} different regular expressions");
                return problems.invalid(at.item("constraints", i), reason);
            }
            constraints.push(constraint);
        }
        shapes.push(Shape {
            resources: resources(shape.resources, &at, "resources", Attributions::Allowed, problems)?,
            ports: shape.ports,
            count: shape.count,
            constraints,
            one_per_agent: shape.one_per_agent,
            agent: (shape.agent_id > 0).then_some(AgentId(shape.agent_id)),
            avoid: shape.avoid_agent_ids.into_iter().map(AgentId).collect(),
        });
    }
    let demand = Demand { shapes, gang: given.gang };
    match demand.validate() {
        Ok(()) => Some(demand),
        Err(error) => problems.invalid(*at, error),
    }
}

#[cfg(test)]
mod tests {
    use proffer_types::command::CallId;
    use proffer_types::{FrameworkId, Resources, Role, SessionId};

    use super::*;
    use crate::to_proto;

    #[test]
    fn a_demand_survives_the_wire_and_bad_ones_name_their_field() {
        let shape = Shape {
            ports: 2,
            constraints: vec!["zone=a".parse().unwrap(), "hostname:LIKE:web-.*".parse().unwrap()],
            one_per_agent: true,
            agent: Some(AgentId(3)),
            avoid: [AgentId(4)].into(),
            ..Shape::new(Resources::parse("cpus:1;ports:[80]").unwrap(), 5)
        };
        let sent = Some(Demand { shapes: vec![shape], gang: true });
        let call =
            CallId { framework: FrameworkId(1), session: SessionId(2), seq: 1, done_below: 1, content: 0 };
        let mut entries = [QueueEntry::new(7, sent.clone().unwrap())];
        (entries[0].time_limit_ms, entries[0].purpose) = (Some(9), Purpose::Service);
        let request = to_proto::set_demand(&call, &Role::star(), sent.as_ref(), &entries);
        assert!(
            matches!(set_demand(request.clone()), Ok(Call::SetDemand { demand, queue, .. }) if demand == sent && queue == entries)
        );
        entries[0].tag = 0;
        let untagged = set_demand(to_proto::set_demand(&call, &Role::star(), None, &entries)).unwrap_err();
        assert_eq!(untagged.to_string(), "queue: entry 0: must have a tag other than 0");

        let refusal = |change: &dyn Fn(&mut Vec<pb::Shape>)| {
            let mut request = request.clone();
            change(&mut request.demand.as_mut().unwrap().shapes);
            set_demand(request).unwrap_err().to_string()
        };
        let million = refusal(&|shapes| shapes.resize(1_000_000, pb::Shape::default()));
        assert_eq!(million, "demand.shapes: 1000000 shapes, but at most 1024 are allowed");
        let nested = refusal(&|shapes| shapes[0].constraints[1] = "a:LIKE:((a{999}){999}){999}".into());
        assert!(
            nested.starts_with("demand.shapes[0].constraints[1]: the regular expression is too"),
            "{nested}"
        );
        let many =
            refusal(&|shapes| shapes[0].constraints = (0..999).map(|n| format!("a:LIKE:{n}")).collect());
        assert!(many.starts_with("demand.shapes[0].constraints[64]: "), "{many}");
        assert!(refusal(&|shapes| shapes[0].resources.clear()).contains("shapes[0].resources: "));
    }
}
