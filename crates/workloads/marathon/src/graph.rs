//! The order of dependencies, in time linear in the number of services and declared dependencies.

use std::collections::BTreeMap;

use crate::{PathId, Tree};

/// Groups get two nodes each, so that a dependency between two large groups is one edge.
struct Graph<'a> {
    /// The ids of the first nodes, which are the services.
    services: Vec<&'a PathId>,
    /// What each node waits for.
    edges: Vec<Vec<usize>>,
}

impl<'a> Graph<'a> {
    fn new(tree: &'a Tree) -> Self {
        let services: Vec<&PathId> = tree.services.keys().collect();
        let groups: Vec<&PathId> = tree.groups.keys().collect();
        // The first node of a group waits for its members. The second waits for its dependencies and its parent's.
        let members = |id: &PathId| groups.binary_search(&id).ok().map(|index| services.len() + 2 * index);
        let target = |id: &PathId| services.binary_search(&id).ok().or_else(|| members(id));
        let mut edges = vec![Vec::new(); services.len() + 2 * groups.len()];
        let mut link = |id: &PathId, member: usize, dependent: usize, dependencies: &[PathId]| {
            edges[dependent].extend(dependencies.iter().filter_map(target));
            if let Some(parent) = members(&id.parent()).filter(|_| !id.is_root()) {
                edges[parent].push(member);
                edges[dependent].push(parent + 1);
            }
        };
        for (node, (id, service)) in tree.services.iter().enumerate() {
            link(id, node, node, service.spec.dependencies());
        }
        for (index, (id, group)) in tree.groups.iter().enumerate() {
            let node = services.len() + 2 * index;
            link(id, node, node + 1, &group.dependencies);
        }
        Self { services, edges }
    }

    /// For each node, the number of services on its longest path. `None` if it waits for a cycle.
    fn heights(&self) -> Vec<Option<u32>> {
        let mut waiting = vec![Vec::new(); self.edges.len()];
        for (node, targets) in self.edges.iter().enumerate() {
            targets.iter().for_each(|target| waiting[*target].push(node));
        }
        let mut open: Vec<usize> = self.edges.iter().map(Vec::len).collect();
        let mut ready: Vec<usize> = (0..open.len()).filter(|node| open[*node] == 0).collect();
        let mut heights = vec![None; open.len()];
        while let Some(node) = ready.pop() {
            let below = self.edges[node].iter().filter_map(|target| heights[*target]).max().unwrap_or(0);
            heights[node] = Some(below + u32::from(node < self.services.len()));
            for &next in &waiting[node] {
                open[next] -= 1;
                if open[next] == 0 {
                    ready.push(next);
                }
            }
        }
        heights
    }
}

impl Tree {
    /// For each service, the length of its longest chain of dependencies: 0 if it has none.
    pub fn depths(&self) -> BTreeMap<PathId, u32> {
        let graph = Graph::new(self);
        let depths =
            graph.heights().into_iter().map(|height| height.map_or(0, |height| height.saturating_sub(1)));
        graph.services.iter().map(|id| (*id).clone()).zip(depths).collect()
    }

    /// The services of one dependency cycle, each depending on the next.
    pub(crate) fn cycle(&self) -> Option<Vec<&PathId>> {
        let graph = Graph::new(self);
        let heights = graph.heights();
        let mut node = heights.iter().position(Option::is_none)?;
        let (mut path, mut places) = (Vec::new(), vec![None; heights.len()]);
        let start = loop {
            if let Some(start) = places[node] {
                break start;
            }
            places[node] = Some(path.len());
            path.push(node);
            node = *graph.edges[node].iter().find(|target| heights[**target].is_none())?;
        };
        Some(path[start..].iter().filter_map(|node| graph.services.get(*node).copied()).collect())
    }
}
