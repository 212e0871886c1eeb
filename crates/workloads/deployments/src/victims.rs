//! The order in which instances are stopped.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use proffer_marathon::{KillSelection, Operator, Spec};

use crate::Actual;
use crate::assess::Member;

/// Chooses `count` of `members`. At most `spare` are good, unless there are too few others.
///
/// The order is: what evens out the first `GROUP_BY` constraint, the least fit, those on draining agents, those of
/// earlier configurations, then `killSelection`.
pub(crate) fn choose<'m, 'a>(
    spec: &Spec,
    actual: &Actual,
    mut members: Vec<&'m Member<'a>>,
    count: u32,
    mut spare: u32,
) -> Vec<&'m Member<'a>> {
    let count = count as usize;
    if count == 0 || count >= members.len() {
        members.truncate(count);
        return members;
    }
    let youngest_first = spec.kill_selection() == KillSelection::YoungestFirst;
    members.sort_by_cached_key(|member| {
        let born = member.instance.born_ms();
        (member.fitness, !member.draining, !member.leftover, if youngest_first { !born } else { born })
    });
    if let Some(constraint) = spec.constraints().iter().find(|it| it.operator() == Operator::GroupBy) {
        // An instance ranks by the size that its group has when its turn comes.
        let mut sizes: BTreeMap<Option<&str>, u32> = BTreeMap::new();
        let mut ranked = Vec::with_capacity(members.len());
        for member in members.into_iter().rev() {
            let value = actual.agent(member.instance.agent).and_then(|agent| agent.value(constraint.field()));
            let size = sizes.entry(value).or_default();
            *size += 1;
            ranked.push((Reverse((member.draining, *size)), member));
        }
        ranked.reverse();
        ranked.sort_by_key(|(rank, _)| *rank);
        members = ranked.into_iter().map(|(_, member)| member).collect();
    }
    let (mut chosen, rest): (Vec<_>, Vec<_>) = members.into_iter().partition(|member| {
        let allowed = !member.is_good() || spare > 0;
        spare -= u32::from(allowed && member.is_good());
        allowed
    });
    chosen.extend(rest);
    chosen.truncate(count);
    chosen
}
