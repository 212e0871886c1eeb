//! The tasks that a prediction places.

use std::collections::BTreeMap;

use proffer_allocator::Wanting;
use proffer_registry::{Registry, amounts};
use proffer_types::demand::{Demand, Shape};
use proffer_types::record::Task;
use proffer_types::what_if::{Scenario, Workload};
use proffer_types::{AgentId, FrameworkId, Quantities, Role};

/// Why tasks are to be launched.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    /// The scenario adds them.
    New,
    /// A framework has stated them as its demand.
    Waiting,
    /// They replace tasks of a lost agent.
    Lost,
}

/// Whether equal tasks would fit.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Placement {
    /// Their workload or framework.
    pub name: String,
    pub source: Source,
    pub role: Role,
    /// Of each task.
    pub resources: Quantities,
    pub count: u64,
    /// How many would be launched.
    pub fit: u64,
    /// How many of those only after preemption.
    pub by_preemption: u64,
    /// Why the rest would not; empty if all fit.
    pub cause: &'static str,
}

/// What one framework or workload wants in one role.
pub(super) struct Batch {
    pub(super) name: String,
    pub(super) source: Source,
    pub(super) role: Role,
    pub(super) demand: Demand,
    /// See [`Workload::max_per`].
    pub(super) max_per: BTreeMap<String, u32>,
}

impl Batch {
    pub(super) fn new(workload: &Workload, scenario: &Scenario, added: &[AgentId]) -> Self {
        let mut avoid = workload.excluded.clone();
        if scenario.add.is_some_and(|(_, like)| avoid.contains(&like)) {
            avoid.extend(added);
        }
        let shape = Shape {
            ports: workload.ports,
            one_per_agent: workload.max_per.get("@hostname") == Some(&1),
            avoid,
            ..Shape::new(workload.resources.clone(), workload.count.try_into().unwrap_or(u32::MAX))
        };
        Self {
            name: workload.name.clone(),
            source: Source::New,
            role: workload.role.clone(),
            demand: Demand { shapes: vec![shape], gang: false },
            max_per: workload.max_per.clone(),
        }
    }

    pub(super) fn waiting(registry: &Registry, wanting: Vec<Wanting>) -> Vec<Self> {
        let batch = |client: Wanting| {
            Some(Self::of(registry, client.framework, Source::Waiting, client.role, client.unmet?))
        };
        wanting.into_iter().filter_map(batch).collect()
    }

    /// Tasks with the same amounts, on any agent: the masters do not know their frameworks' constraints.
    pub(super) fn replacing(registry: &Registry, lost: &[&Task]) -> Vec<Self> {
        type Shapes = BTreeMap<(Quantities, u64), u32>;
        let mut counts: BTreeMap<(FrameworkId, &Role), Shapes> = BTreeMap::new();
        let is_movable =
            |task: &&&Task| task.spec.container.persistent.is_empty() && !task.resources.has_revocable();
        for task in lost.iter().filter(is_movable).filter(|task| !amounts(&task.resources).is_empty()) {
            let shape = (amounts(&task.resources), task.resources.ports().count());
            *counts.entry((task.framework, &task.role)).or_default().entry(shape).or_default() += 1;
        }
        let shape = |((amounts, ports), count): ((Quantities, u64), u32)| Shape {
            ports: ports.try_into().unwrap_or(u32::MAX),
            ..Shape::new(amounts.into(), count)
        };
        let mut batches = Vec::new();
        for ((framework, role), shapes) in counts {
            let demand = Demand { shapes: shapes.into_iter().map(shape).collect(), gang: false };
            batches.push(Self::of(registry, framework, Source::Lost, role.clone(), demand));
        }
        batches
    }

    fn of(registry: &Registry, framework: FrameworkId, source: Source, role: Role, demand: Demand) -> Self {
        let name =
            registry.framework(framework).map(|record| record.info.name.clone()).filter(|it| !it.is_empty());
        let name = name.unwrap_or_else(|| framework.text(registry.cluster().unwrap_or_default().tag()));
        Self { name, source, role, demand, max_per: BTreeMap::new() }
    }
}
