//! What a framework does not want to be offered: offer constraints, and minimum amounts.

use std::collections::{BTreeMap, BTreeSet};

use fancy_regex::{Regex, RegexBuilder};
use proffer_mesos_wire::v1::scheduler::attribute_constraint::Pseudoattribute;
use proffer_mesos_wire::v1::{self, scheduler};
use proffer_types::{AgentInfo, AttributeValue, Role};

use super::{BadField, bad};

const PATH: &str = "offer_constraints";
/// Constraints are evaluated for every offer, and each regular expression is compiled on subscription.
const CONSTRAINTS_MAX: usize = 1_000;
const REGEXES_MAX: usize = 100;
const REGEX_BYTES_MAX: usize = 1 << 10;

/// For each role, groups of constraints. An agent must meet all of at least one group.
pub(crate) struct Constraints {
    groups: BTreeMap<String, Vec<Vec<Constraint>>>,
    filters: BTreeMap<String, v1::OfferFilters>,
}

struct Constraint {
    /// `None` for the host name.
    attribute: Option<String>,
    test: Test,
    negated: bool,
}

enum Test {
    Exists,
    Equals(String),
    Matches(Box<Regex>),
}

impl Constraints {
    pub(crate) fn new(
        given: &scheduler::OfferConstraints,
        info: &v1::FrameworkInfo,
        roles: &BTreeSet<Role>,
    ) -> Result<Self, BadField> {
        let all = || {
            given.role_constraints.values().flat_map(|of| &of.groups).flat_map(|of| &of.attribute_constraints)
        };
        let regexes =
            all().filter(|of| of.predicate.text_matches.is_some() || of.predicate.text_not_matches.is_some());
        if all().count() > CONSTRAINTS_MAX || regexes.count() > REGEXES_MAX {
            let why =
                format!("the limits are {CONSTRAINTS_MAX} constraints and {REGEXES_MAX} regular expressions");
            return Err(bad(PATH, why));
        }
        let mut groups = BTreeMap::new();
        for (role, of_role) in &given.role_constraints {
            if !Role::new(role).is_ok_and(|role| roles.contains(&role)) {
                return Err(bad(PATH, "names a role that is not the framework's"));
            }
            let parsed = of_role.groups.iter().map(|group| match &group.attribute_constraints[..] {
                [] => Err(bad(PATH, "a group must not be empty")),
                constraints => constraints.iter().map(Constraint::new).collect(),
            });
            groups.insert(role.clone(), parsed.collect::<Result<_, _>>()?);
        }
        Ok(Self { groups, filters: info.offer_filters.clone() })
    }

    pub(crate) fn allows(&self, role: &Role, agent: &AgentInfo, offered: &[v1::Resource]) -> bool {
        let meets = |group: &Vec<Constraint>| group.iter().all(|constraint| constraint.holds(agent));
        let total = |name: &str| -> f64 {
            offered.iter().filter(|of| of.name == name).filter_map(|of| of.scalar).map(|of| of.value).sum()
        };
        let suffices = |least: &v1::offer_filters::Quantities| {
            // Amounts have three decimals, and their sum may be off by a rounding error.
            least.quantities.iter().all(|(name, least)| total(name) + 1e-4 >= least.value)
        };
        let groups = self.groups.get(role.as_str()).map_or(&[][..], Vec::as_slice);
        let minimum = self.filters.get(role.as_str()).and_then(|of| of.min_allocatable_resources.as_ref());
        (groups.is_empty() || groups.iter().any(meets))
            && minimum.is_none_or(|of| of.quantities.is_empty() || of.quantities.iter().any(suffices))
    }
}

impl Constraint {
    fn new(given: &scheduler::AttributeConstraint) -> Result<Self, BadField> {
        let attribute = match (given.selector.pseudoattribute_type(), &given.selector.attribute_name) {
            (Pseudoattribute::Unknown, Some(name)) => Some(name.clone()),
            (Pseudoattribute::Hostname, None) => None,
            (Pseudoattribute::Region, None) => Some("region".to_owned()),
            (Pseudoattribute::Zone, None) => Some("zone".to_owned()),
            _ => return Err(bad(PATH, "a selector needs either `attribute_name` or `pseudoattribute_type`")),
        };
        let of = &given.predicate;
        let test = if of.exists.is_some() || of.not_exists.is_some() {
            Test::Exists
        } else if let Some(text) = of.text_equals.as_ref().or(of.text_not_equals.as_ref()) {
            Test::Equals(text.value.clone())
        } else if let Some(pattern) = of.text_matches.as_ref().or(of.text_not_matches.as_ref()) {
            if pattern.regex.len() > REGEX_BYTES_MAX {
                return Err(bad(
                    PATH,
                    format!("a regular expression is longer than {REGEX_BYTES_MAX} bytes"),
                ));
            }
            let mut builder = RegexBuilder::new(&format!("^(?:{})$", pattern.regex));
            let regex = builder.backtrack_limit(1_000).delegate_size_limit(256 << 10).build();
            Test::Matches(Box::new(regex.map_err(|why| bad(PATH, why))?))
        } else {
            return Err(bad(PATH, "a predicate is empty or unknown"));
        };
        let negated =
            of.not_exists.is_some() || of.text_not_equals.is_some() || of.text_not_matches.is_some();
        Ok(Self { attribute, test, negated })
    }

    fn holds(&self, agent: &AgentInfo) -> bool {
        let attributes = agent.published_attributes();
        let text = match self.attribute.as_ref().map(|name| attributes.get(name)) {
            None => &agent.hostname,
            Some(None) => return self.negated,
            Some(Some(AttributeValue::Text(text))) => text,
            // Mesos leaves text predicates on other types to the scheduler.
            Some(Some(AttributeValue::Milli(_))) => {
                return !(matches!(self.test, Test::Exists) && self.negated);
            }
        };
        let passes = match &self.test {
            Test::Exists => true,
            Test::Equals(value) => text == value,
            Test::Matches(regex) => regex.is_match(text.as_str()).unwrap_or(false),
        };
        passes != self.negated
    }
}
