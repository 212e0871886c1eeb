//! Keeps the ledger up to date, and wakes the clients to which a change gives room.

use std::collections::BTreeMap;

use proffer_types::quota::Quota;
use proffer_types::{Resources, Role};

use crate::ledger::{Ledger, PerKind};
use crate::{Agent, Allocator, Reach};

impl Allocator {
    /// Replaces all quotas. O(agents).
    pub(crate) fn set_quotas(&mut self, quotas: &BTreeMap<Role, Quota>) {
        if self.ledger.quotas() == quotas {
            return;
        }
        self.ledger = self.ledger_for(quotas);
        self.sorter.set_accounts(self.ledger.numbers());
        self.members = self.ledger.empty_members();
        for at in 0..self.clients.len() as u32 {
            if self.clients[at as usize].is_some() {
                self.enroll(at);
            }
        }
        self.largest = self.ledger.unreserved(&Resources::new());
        for agent in self.agents.iter_mut().flatten() {
            agent.idle = idle(&self.ledger, agent);
            raise(&mut self.largest, &self.ledger.of_tenant(&agent.total));
        }
        self.demand += 1;
        self.dirty.add_all(&self.open);
    }

    /// Computes a ledger from the agents' records.
    pub(crate) fn ledger_for(&self, quotas: &BTreeMap<Role, Quota>) -> Ledger {
        let mut ledger = Ledger::new(quotas, &self.policy);
        let of = |role: &Role| (ledger.account_of(role), ledger.tenant_account_of(role));
        let accounts = self.clients.iter().map(|client| client.as_ref().map(|client| of(&client.role)));
        let accounts: Vec<_> = accounts.map(Option::unwrap_or_default).collect();
        for agent in self.agents.iter().flatten() {
            let is_counted = agent.reach != Reach::Lost;
            ledger.replace_idle(&[], &idle(&ledger, agent));
            for (account, amounts) in reservations(&ledger, &agent.total).into_iter().filter(|_| is_counted) {
                ledger.charge(account, &amounts, 1);
            }
            for (client, held) in &agent.holdings {
                let (account, tenant) = accounts[*client as usize];
                for (resources, sign) in [(&held.offered, 1), (&held.used, is_counted.into())] {
                    account.inspect(|account| ledger.charge(*account, &ledger.unreserved(resources), sign));
                    tenant.inspect(|tenant| ledger.charge(*tenant, &ledger.of_tenant(resources), sign));
                }
            }
        }
        ledger
    }

    /// Gives a client its account.
    pub(crate) fn enroll(&mut self, client: u32) {
        let account = self.ledger.account_of(&self.client(client).role);
        let tenant = self.ledger.tenant_account_of(&self.client(client).role);
        self.client_mut(client).account = account;
        self.client_mut(client).tenant = tenant;
        for at in self.ledger.chain(account).chain(self.ledger.chain(tenant)) {
            self.members[at as usize].insert(client);
        }
    }

    /// Counts a grant in the client's share and quota.
    pub(crate) fn charge_grant(&mut self, client: u32, resources: &Resources) {
        self.sorter.charge(client, resources, true);
        self.book_tenant(client, resources, 1);
        let Some(account) = self.client(client).account else { return };
        let amounts = self.ledger.unreserved(resources);
        // While the last of a kind is kept as headroom, other roles get no unreserved resources at all. That ends here.
        if self.ledger.ends_last_headroom(account, &amounts) {
            self.before_more_room(None);
        }
        self.ledger.charge(account, &amounts, 1);
        if let Some(at) = self.ledger.overdrawn(account, &amounts) {
            self.overdrawn = Some(self.ledger.role_of(at).clone());
        }
    }

    /// Counts resources that tasks already use.
    pub(crate) fn charge(&mut self, client: u32, resources: &Resources, is_grant: bool) {
        self.sorter.charge(client, resources, is_grant);
        self.book(self.client(client).account, &self.ledger.unreserved(resources), 1);
        self.book_tenant(client, resources, 1);
    }

    pub(crate) fn discharge(&mut self, client: u32, resources: &Resources) {
        self.sorter.discharge(client, resources);
        self.book(self.client(client).account, &self.ledger.unreserved(resources), -1);
        self.book_tenant(client, resources, -1);
    }

    fn book_tenant(&mut self, client: u32, resources: &Resources, sign: i128) {
        if let tenant @ Some(_) = self.client(client).tenant {
            self.book(tenant, &self.ledger.of_tenant(resources), sign);
        }
    }

    /// Replaces the part of the cluster that one agent is, with its reservations.
    pub(crate) fn replace_total(&mut self, at: u32, old: &Resources, new: &Resources) {
        self.sorter.replace_total(old, new);
        raise(&mut self.largest, &self.ledger.of_tenant(new));
        for (total, sign) in [(old, -1), (new, 1)] {
            for (account, amounts) in reservations(&self.ledger, total) {
                self.book(Some(account), &amounts, sign);
            }
            for owner in total.entries().iter().filter_map(|entry| entry.attribution.role()) {
                let agents = self.owners.entry(owner.clone()).or_default();
                if sign > 0 {
                    agents.insert(at);
                    continue;
                }
                agents.remove(&at);
                if agents.is_empty() {
                    self.owners.remove(owner);
                }
            }
        }
    }

    fn book(&mut self, account: Option<u32>, amounts: &[u64], sign: i128) {
        let Some(account) = account else { return };
        self.before_more_room((sign < 0).then_some(account));
        self.ledger.charge(account, amounts, sign);
    }

    /// Replaces what the ledger counts as idle on an agent.
    pub(crate) fn count_idle(&mut self, at: u32) {
        if !self.ledger.keeps() {
            return;
        }
        let new = idle(&self.ledger, self.agent(at));
        let old = std::mem::replace(&mut self.agent_mut(at).idle, new.clone());
        if new.iter().enumerate().any(|(kind, new)| *new > old.get(kind).copied().unwrap_or(0)) {
            self.before_more_room(None);
        }
        self.ledger.replace_idle(&old, &new);
    }

    /// Wakes the clients whose offers the headroom, or a limit at or above `account`, may have cut. With more room than
    /// the largest agent has, nothing was cut, except for gangs.
    fn before_more_room(&mut self, account: Option<u32>) {
        let mut is_woken = self.woken.add_any(&self.gangs);
        // What holds and vacancies keep of a quota can have cut any offer.
        if !self.holds.all.is_empty() || !self.vacant.is_empty() {
            is_woken |= self.ledger.keeps() && self.woken.add_any(&self.active);
            for (at, _) in self.ledger.scopes(account) {
                is_woken |= at.is_some_and(|at| self.woken.add_any(&self.members[at as usize]));
            }
        }
        let has_headroom_woken = self.ledger.is_headroom_tight(&self.largest)
            && (self.woken.add_any(&self.active) | self.woken.add_any(&self.last));
        for at in self.ledger.chain(account).filter(|at| self.ledger.is_limit_tight(*at, &self.largest)) {
            is_woken |= self.woken.add_any(&self.members[at as usize]);
        }
        self.is_sweep_stale |= is_woken;
        self.is_withheld_due |= has_headroom_woken;
        self.demand += u64::from(is_woken || has_headroom_woken);
    }
}

fn idle(ledger: &Ledger, agent: &Agent) -> PerKind {
    if ledger.keeps() && agent.reach == Reach::Ready {
        ledger.unreserved(&agent.free)
    } else {
        PerKind::new()
    }
}

/// The reservations in an agent's total, each with the account that it counts in.
fn reservations(ledger: &Ledger, total: &Resources) -> Vec<(u32, PerKind)> {
    let mut found = Vec::new();
    for entry in total.entries() {
        let Some(role) = entry.attribution.role() else { continue };
        let accounts = ledger.account_of(role).into_iter().chain(ledger.tenant_account_of(role));
        found.extend(accounts.map(|account| (account, ledger.amounts(&entry.quantities))));
    }
    found
}

fn raise(largest: &mut [u64], amounts: &[u64]) {
    largest.iter_mut().zip(amounts).for_each(|(largest, amount)| *largest = (*amount).max(*largest));
}
