//! The role tree, with the children of each node in the order in which they get offers.
//!
//! The leaves are clients: a framework in a role. The frameworks of a role are the children of an extra node named `.`,
//! which competes with the role's sub-roles. Among siblings, the lowest weighted dominant share comes first, then the
//! fewest grants, then the lowest name (for frameworks: the lowest id). A node's resources are the sum of those below
//! it. Nodes without an active client are not ordered.
//!
//! When a leaf changes, the keys on its way to the root are updated. When the cluster's total or the names of siblings
//! change, many keys change: these are rebuilt by the next [`Sorter::settle`].

use std::cmp::Ordering;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use proffer_types::{FrameworkId, Resources, Role};
use smallvec::SmallVec;

use crate::amounts::{Amounts, Fraction};

const ROOT: u32 = 0;
/// The default weight of roles, and the weight of frameworks.
pub(crate) const WEIGHT_MILLI: u32 = 1000;

/// The sort key among siblings: weighted share, number of grants, rank.
pub(crate) type Key = (u128, u64, u64);

/// A node's name among its siblings. Siblings are either all roles or all frameworks.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Name {
    /// One component of a role's path, or `.` for the parent of a role's frameworks.
    Component(Arc<str>),
    Framework(FrameworkId),
}

#[derive(Clone, Debug)]
struct Node {
    parent: u32,
    name: Name,
    /// The full path, for roles.
    role: Option<Role>,
    /// The client's number, for leaves.
    client: Option<u32>,
    /// The number of the role's account in the ledger.
    account: Option<u32>,
    weight_milli: u32,
    amounts: Amounts,
    /// Number of grants to clients below.
    count: u64,
    /// Breaks remaining ties: the position of the name among the siblings' names, or the framework's id.
    rank: u64,
    /// Number of active clients at or below this node.
    active: u32,
    children: BTreeMap<Name, u32>,
    /// The key of this node in the parent's `order`. It may be outdated while the node is the only one there.
    key: Key,
    /// The children with active clients, in order.
    order: BTreeSet<(Key, u32)>,
    /// Whether `order` and the children's keys must be rebuilt.
    stale: bool,
}

/// The tree.
#[derive(Clone, Debug)]
pub(crate) struct Sorter {
    nodes: Vec<Option<Node>>,
    vacant: Vec<u32>,
    /// The leaf of each client; `u32::MAX` where there is no such client.
    leaves: Vec<u32>,
    /// The node of each role.
    roles: BTreeMap<Role, u32>,
    weights: BTreeMap<Role, u32>,
    accounts: BTreeMap<Role, u32>,
    total: Amounts,
    /// Whether all keys are outdated.
    all_stale: bool,
    /// Nodes whose order is outdated.
    stale: Vec<u32>,
}

impl Default for Sorter {
    fn default() -> Self {
        let root = Node::new(ROOT, Name::Component("".into()), None, None, WEIGHT_MILLI);
        Self {
            nodes: vec![Some(root)],
            vacant: Vec::new(),
            leaves: Vec::new(),
            roles: BTreeMap::new(),
            weights: BTreeMap::new(),
            accounts: BTreeMap::new(),
            total: Amounts::default(),
            all_stale: false,
            stale: Vec::new(),
        }
    }
}

impl Sorter {
    /// Adds an inactive client. The caller chooses an unused small number.
    pub(crate) fn add_client(&mut self, client: u32, role: &Role, framework: FrameworkId) {
        let mut at = ROOT;
        let mut length = 0;
        for component in role.components() {
            length += component.len();
            let path = Role::new(&role.as_str()[..length]).expect("a prefix of a role path is one");
            length += 1;
            at = self.child(at, Name::Component(component.into()), Some(path));
        }
        at = self.child(at, Name::Component(".".into()), None);
        let leaf = self.insert(at, Name::Framework(framework), None, Some(client));
        if self.leaves.len() <= client as usize {
            self.leaves.resize(client as usize + 1, u32::MAX);
        }
        self.leaves[client as usize] = leaf;
    }

    /// Removes a client that holds nothing, and roles that are then empty.
    pub(crate) fn remove_client(&mut self, client: u32) {
        self.set_active(client, false);
        let mut at = std::mem::replace(&mut self.leaves[client as usize], u32::MAX);
        while at != ROOT && self.node(at).children.is_empty() {
            let gone = self.nodes[at as usize].take().expect("a child exists");
            self.vacant.push(at);
            if let Some(role) = &gone.role {
                self.roles.remove(role);
            }
            at = gone.parent;
            self.node_mut(at).children.remove(&gone.name);
        }
    }

    /// Adds a client to the order, or removes it. Its resources count in both cases.
    pub(crate) fn set_active(&mut self, client: u32, active: bool) {
        let mut at = self.leaves[client as usize];
        if (self.node(at).active > 0) == active {
            return;
        }
        loop {
            let node = self.node_mut(at);
            let before = node.active;
            node.active = if active { before + 1 } else { before - 1 };
            let (appears, goes) = (before == 0, node.active == 0);
            if at == ROOT {
                return;
            }
            let parent = node.parent;
            if appears {
                self.enlist(at, parent);
            } else if goes && !self.out_of_date(parent) {
                let entry = (self.node(at).key, at);
                self.node_mut(parent).order.remove(&entry);
            }
            at = parent;
        }
    }

    /// Adds `resources` to a client and all nodes above it. A grant also increases their numbers of grants.
    pub(crate) fn charge(&mut self, client: u32, resources: &Resources, is_grant: bool) {
        self.on_the_way_up(client, |node| {
            node.amounts.add(resources);
            node.count += u64::from(is_grant);
        });
    }

    /// Subtracts `resources` again.
    pub(crate) fn discharge(&mut self, client: u32, resources: &Resources) {
        self.on_the_way_up(client, |node| node.amounts.sub(resources));
    }

    pub(crate) fn set_weight(&mut self, role: &Role, weight_milli: u32) {
        self.weights.insert(role.clone(), weight_milli);
        if let Some(&at) = self.roles.get(role) {
            self.node_mut(at).weight_milli = weight_milli;
            self.rekey(at);
        }
    }

    pub(crate) fn weights(&self) -> &BTreeMap<Role, u32> {
        &self.weights
    }

    pub(crate) fn set_accounts(&mut self, accounts: &BTreeMap<Role, u32>) {
        self.accounts = accounts.clone();
        for node in self.nodes.iter_mut().flatten() {
            node.account = node.role.as_ref().and_then(|role| accounts.get(role)).copied();
        }
    }

    /// Replaces one agent's total. Reserving does not change the amounts, and so keeps the keys valid.
    pub(crate) fn replace_total(&mut self, old: &Resources, new: &Resources) {
        let before = self.total.clone();
        self.total.sub(old);
        self.total.add(new);
        self.all_stale |= self.total != before;
    }

    /// Whether everything is up to date.
    pub(crate) fn is_settled(&self) -> bool {
        !self.all_stale && self.stale.is_empty()
    }

    /// Rebuilds outdated keys and orders. Call this before using the order.
    pub(crate) fn settle(&mut self) {
        if self.all_stale {
            self.stale.clear();
            self.all_stale = false;
            for at in 0..self.nodes.len() as u32 {
                if self.nodes[at as usize].is_some() {
                    self.rebuild(at);
                }
            }
        }
        for at in std::mem::take(&mut self.stale) {
            // The number may meanwhile belong to another node.
            if self.nodes[at as usize].as_ref().is_some_and(|n| n.stale) {
                self.rebuild(at);
            }
        }
    }

    /// The first client in the order.
    pub(crate) fn first(&self) -> Option<u32> {
        let mut at = self.node(ROOT);
        while at.client.is_none() {
            at = self.node(at.order.first()?.1);
        }
        at.client
    }

    /// The first result of `visit` for the active clients in order: those within `role`, or all.
    pub(crate) fn find_within<T>(
        &self,
        role: Option<&Role>,
        visit: &mut impl FnMut(u32) -> Option<T>,
    ) -> Option<T> {
        let at = match role {
            Some(role) => *self.roles.get(role)?,
            None => ROOT,
        };
        self.find_below(at, (), &|(), _| Some(()), visit)
    }

    /// As [`Self::find_within`] over all, but skips a node if `enter` returns `None` for it. `enter` gets what it
    /// returned for the parent, and the node's account.
    pub(crate) fn find_where<S: Copy, T>(
        &self,
        top: S,
        enter: &impl Fn(S, Option<u32>) -> Option<S>,
        visit: &mut impl FnMut(u32) -> Option<T>,
    ) -> Option<T> {
        self.find_below(ROOT, top, enter, visit)
    }

    /// A role's dominant share, before weights; `None` if it has no clients.
    pub(crate) fn share_of_role(&self, role: &Role) -> Option<Fraction> {
        Some(self.node(*self.roles.get(role)?).amounts.dominant(&self.total))
    }

    /// The order of two active clients.
    pub(crate) fn compare(&self, a: u32, b: u32) -> Ordering {
        let (a, b) = (self.path(a), self.path(b));
        let fork = a.iter().rev().zip(b.iter().rev()).find(|(a, b)| a != b);
        fork.map_or(Ordering::Equal, |(a, b)| self.node(*a).key.cmp(&self.node(*b).key))
    }

    /// Whether a client's team would have a smaller share than another active team, if it did not hold `part`.
    pub(crate) fn would_precede(&self, client: u32, part: &Amounts) -> bool {
        let Some(team) = self.path(client).pop() else { return false };
        let node = self.node(team);
        let share = node.amounts.clone().less(part).dominant(&self.total).weighted(node.weight_milli);
        self.node(ROOT)
            .children
            .values()
            .any(|it| *it != team && self.node(*it).active > 0 && share < self.key_of(*it).0)
    }

    /// A client's dominant share, before weights.
    pub(crate) fn share(&self, client: u32) -> Fraction {
        self.node(self.leaves[client as usize]).amounts.dominant(&self.total)
    }

    fn node(&self, at: u32) -> &Node {
        self.nodes[at as usize].as_ref().expect("numbers in the tree are of live nodes")
    }

    fn node_mut(&mut self, at: u32) -> &mut Node {
        self.nodes[at as usize].as_mut().expect("numbers in the tree are of live nodes")
    }

    fn out_of_date(&self, at: u32) -> bool {
        self.all_stale || self.node(at).stale
    }

    /// Leaf first, without the root.
    fn path(&self, client: u32) -> SmallVec<u32, 8> {
        let mut path = SmallVec::new();
        let mut at = self.leaves[client as usize];
        while at != ROOT {
            path.push(at);
            at = self.node(at).parent;
        }
        path
    }

    fn child(&mut self, parent: u32, name: Name, role: Option<Role>) -> u32 {
        match self.node(parent).children.get(&name) {
            Some(at) => *at,
            None => {
                let at = self.insert(parent, name, role, None);
                // The new name changes the ranks of its siblings.
                self.mark_stale(parent);
                at
            }
        }
    }

    fn insert(&mut self, parent: u32, name: Name, role: Option<Role>, client: Option<u32>) -> u32 {
        let weight_milli = role.as_ref().and_then(|r| self.weights.get(r)).copied().unwrap_or(WEIGHT_MILLI);
        let account = role.as_ref().and_then(|role| self.accounts.get(role)).copied();
        let node =
            Some(Node { account, ..Node::new(parent, name.clone(), role.clone(), client, weight_milli) });
        let at = match self.vacant.pop() {
            Some(at) => {
                self.nodes[at as usize] = node;
                at
            }
            None => {
                self.nodes.push(node);
                self.nodes.len() as u32 - 1
            }
        };
        self.node_mut(parent).children.insert(name, at);
        self.roles.extend(role.map(|role| (role, at)));
        at
    }

    fn mark_stale(&mut self, at: u32) {
        if !std::mem::replace(&mut self.node_mut(at).stale, true) {
            self.stale.push(at);
        }
    }

    /// Adds a node that has become active to its parent's order.
    fn enlist(&mut self, at: u32, parent: u32) {
        if self.out_of_date(parent) {
            return;
        }
        // The key of a single child may be outdated.
        if self.node(parent).order.len() == 1 {
            self.mark_stale(parent);
            return;
        }
        let key = self.key_of(at);
        self.node_mut(at).key = key;
        self.node_mut(parent).order.insert((key, at));
    }

    fn on_the_way_up(&mut self, client: u32, mut change: impl FnMut(&mut Node)) {
        let mut at = self.leaves[client as usize];
        loop {
            change(self.node_mut(at));
            if at == ROOT {
                return;
            }
            self.rekey(at);
            at = self.node(at).parent;
        }
    }

    fn rekey(&mut self, at: u32) {
        let node = self.node(at);
        let parent = node.parent;
        if node.active == 0 || self.out_of_date(parent) || self.node(parent).order.len() == 1 {
            return;
        }
        let (old, new) = (node.key, self.key_of(at));
        if old != new {
            self.node_mut(at).key = new;
            let order = &mut self.node_mut(parent).order;
            order.remove(&(old, at));
            order.insert((new, at));
        }
    }

    fn key_of(&self, at: u32) -> Key {
        let node = self.node(at);
        (node.amounts.dominant(&self.total).weighted(node.weight_milli), node.count, node.rank)
    }

    fn rebuild(&mut self, at: u32) {
        let children: Vec<u32> = self.node(at).children.values().copied().collect();
        let mut order = Vec::with_capacity(children.len());
        for (position, child) in children.into_iter().enumerate() {
            let node = self.node_mut(child);
            node.rank = match node.name {
                Name::Framework(id) => id.0,
                Name::Component(_) => position as u64,
            };
            if node.active > 0 {
                let key = self.key_of(child);
                self.node_mut(child).key = key;
                order.push((key, child));
            }
        }
        let node = self.node_mut(at);
        node.stale = false;
        node.order = order.into_iter().collect();
    }

    fn find_below<S: Copy, T>(
        &self,
        at: u32,
        state: S,
        enter: &impl Fn(S, Option<u32>) -> Option<S>,
        visit: &mut impl FnMut(u32) -> Option<T>,
    ) -> Option<T> {
        self.node(at).order.iter().find_map(|(_, child)| match self.node(*child) {
            Node { client: Some(client), .. } => visit(*client),
            Node { account, .. } => self.find_below(*child, enter(state, *account)?, enter, visit),
        })
    }
}

impl Node {
    fn new(parent: u32, name: Name, role: Option<Role>, client: Option<u32>, weight_milli: u32) -> Self {
        let rank = match name {
            Name::Framework(id) => id.0,
            Name::Component(_) => 0,
        };
        Self {
            parent,
            name,
            role,
            client,
            account: None,
            weight_milli,
            amounts: Amounts::default(),
            count: 0,
            rank,
            active: 0,
            children: BTreeMap::new(),
            key: (0, 0, rank),
            order: BTreeSet::new(),
            stale: false,
        }
    }
}

/// Invariants, for `Allocator::check`.
impl Sorter {
    /// Compares all sums, counts and orders with those computed from the leaves. `amounts` are the resources of each
    /// client according to the agents' records, and `total` is the cluster's.
    pub(crate) fn check(&self, amounts: &BTreeMap<u32, Amounts>, total: &Amounts) -> Result<(), String> {
        if self.total != *total {
            return Err(format!("cluster total {:?} is {:?}", self.total, total));
        }
        self.check_below(ROOT, amounts).map(|_| ())
    }

    fn check_below(&self, at: u32, amounts: &BTreeMap<u32, Amounts>) -> Result<(Vec<u32>, u32), String> {
        let node = self.node(at);
        let mut clients: Vec<u32> = node.client.into_iter().collect();
        let mut active = if node.client.is_some() { node.active } else { 0 };
        let mut order = BTreeSet::new();
        for (name, child) in &node.children {
            let below = self.node(*child);
            if below.parent != at || below.name != *name {
                return Err(format!("{name:?} is not the child {child} of {at}"));
            }
            let (more, busy) = self.check_below(*child, amounts)?;
            clients.extend(more);
            active += busy;
            if busy > 0 {
                let key = if node.order.len() == 1 { below.key } else { self.key_of(*child) };
                order.insert((key, *child));
            }
        }
        let mut sum = Amounts::default();
        for client in &clients {
            if let Some(amounts) = amounts.get(client) {
                sum.merge(amounts);
            }
        }
        if sum != node.amounts {
            return Err(format!("amounts of {:?}: {:?} are {sum:?}", node.name, node.amounts));
        }
        if active != node.active {
            return Err(format!("active below {:?}: {} are {active}", node.name, node.active));
        }
        if !self.out_of_date(at) && order != node.order {
            return Err(format!("order below {:?}: {:?} is {order:?}", node.name, node.order));
        }
        Ok((clients, active))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Gives task after task to the first client in the order whose task still fits, until none fits.
    fn fill(total: &str, weights: &[(&str, u32)], clients: &[(&str, &str)]) -> Vec<u32> {
        let resources = |text: &str| Resources::parse(text).expect(text);
        let role = |path: &str| Role::new(path).expect(path);
        let mut sorter = Sorter::default();
        sorter.replace_total(&Resources::new(), &resources(total));
        for (path, weight_milli) in weights {
            sorter.set_weight(&role(path), *weight_milli);
        }
        for (client, (path, _)) in clients.iter().enumerate() {
            sorter.add_client(client as u32, &role(path), FrameworkId(client as u64));
            sorter.set_active(client as u32, true);
        }
        let tasks: Vec<Resources> = clients.iter().map(|(_, task)| resources(task)).collect();
        let mut free = resources(total);
        let mut given = Vec::new();
        loop {
            sorter.settle();
            let winner = sorter
                .find_within(None, &mut |client| free.contains(&tasks[client as usize]).then_some(client));
            let Some(client) = winner else { return given };
            free.sub(&tasks[client as usize]).expect("it fits");
            sorter.charge(client, &tasks[client as usize], true);
            given.push(client);
        }
    }

    fn counts(given: &[u32], clients: usize) -> Vec<usize> {
        (0..clients as u32).map(|c| given.iter().filter(|g| **g == c).count()).collect()
    }

    const A: (&str, &str) = ("a", "cpus:1;mem:4GiB");
    const B: (&str, &str) = ("b", "cpus:3;mem:1GiB");

    /// The example of the paper on dominant resource fairness; with our tie-breaks A goes first.
    #[test]
    fn tv_1_drf_paper() {
        assert_eq!(fill("cpus:9;mem:18GiB", &[], &[A, B]), [0, 1, 0, 1, 0]);
    }

    #[test]
    fn tv_1_within_one_role() {
        let (a, b) = (("*", A.1), ("*", B.1));
        assert_eq!(fill("cpus:9;mem:18GiB", &[], &[a, b]), [0, 1, 0, 1, 0]);
    }

    #[test]
    fn tv_2_weights() {
        assert_eq!(fill("cpus:9;mem:18GiB", &[("a", 3000), ("b", 1000)], &[A, B]), [0, 1, 0, 0, 0]);
    }

    #[test]
    fn tv_3_hierarchy() {
        let task = "cpus:1";
        let leaves = [("a/x", task), ("a/y", task), ("b", task)];
        assert_eq!(counts(&fill("cpus:12", &[], &leaves), 3), [3, 3, 6]);
        let with_own = [("a", task), ("a/x", task), ("a/y", task), ("b", task)];
        assert_eq!(counts(&fill("cpus:12", &[], &with_own), 4), [2, 2, 2, 6]);
    }

    /// A role's weight is for the role among its siblings, not for its own frameworks among its sub-roles.
    #[test]
    fn a_role_s_weight_does_not_favour_its_own_frameworks() {
        let clients = [("a", "cpus:1"), ("a/x", "cpus:1"), ("b", "cpus:1")];
        assert_eq!(counts(&fill("cpus:12", &[("a", 2000)], &clients), 3), [4, 4, 4]);
    }

    #[test]
    fn ties_go_by_count_then_name() {
        // Nothing has a share of what is not there, so only counts and names decide.
        let mut sorter = Sorter::default();
        for (client, path) in ["b", "a/x", "a", "+"].into_iter().enumerate() {
            sorter.add_client(client as u32, &Role::new(path).unwrap(), FrameworkId(9));
            sorter.set_active(client as u32, true);
        }
        let order = |sorter: &mut Sorter| {
            sorter.settle();
            let mut order = Vec::new();
            sorter.find_within(None, &mut |client| {
                order.push(client);
                None::<()>
            });
            let mut sorted = order.clone();
            sorted.sort_by(|a, b| sorter.compare(*a, *b));
            assert_eq!(order, sorted, "compare agrees with walk");
            assert_eq!(sorter.first(), order.first().copied());
            order
        };
        assert_eq!(order(&mut sorter), [3, 2, 1, 0]);
        sorter.charge(2, &Resources::new(), true);
        assert_eq!(order(&mut sorter), [3, 0, 1, 2]);
        sorter.set_active(3, false);
        sorter.set_active(1, false);
        assert_eq!(order(&mut sorter), [0, 2]);
        sorter.remove_client(1);
        sorter.remove_client(0);
        assert_eq!(order(&mut sorter), [2]);
        sorter.check(&BTreeMap::new(), &Amounts::default()).unwrap();
    }
}
