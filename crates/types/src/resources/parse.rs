//! Resources as text.

use std::collections::{BTreeMap, BTreeSet};

use super::{Attribution, Custom, Quantities, Ranges, ResourceError, Resources, ScalarKind};
use crate::Role;
use crate::text::{bare, parse_bytes, parse_cpus, parse_milli};

/// Highest number of a port.
const PORT_MAX: u64 = 65_535;

/// Other names that people know for a kind, each with the kind's own. Custom kinds cannot have the first ones at all,
/// and the second ones only beside the kind itself: an agent with `cores:4` and no cpus would run nothing, silently.
const NEARLY: [(&str, &str); 8] = [
    ("cpu", "cpus"),
    ("memory", "mem"),
    ("disks", "disk"),
    ("gpu", "gpus"),
    ("port", "ports"),
    ("cores", "cpus"),
    ("vcpus", "cpus"),
    ("ram", "mem"),
];
/// How many of [`NEARLY`] are refused in any case.
const NEVER: usize = 5;

/// Reads amounts, each with an optional role after its name: `cpus:2;cpus(eng):4`. The role `*` means unreserved.
pub(super) fn resources(text: &str) -> Result<Resources, ResourceError> {
    let mut by_role: BTreeMap<Role, Vec<String>> = BTreeMap::new();
    for part in split(bare(text)) {
        let wrong = |why: String| ResourceError::Syntax { text: part.into(), why };
        let (role, plain) = match part.split_once('(').filter(|(name, _)| !name.contains([':', '=', '{'])) {
            None => (Role::star(), part.to_owned()),
            Some((name, rest)) => {
                let form = || wrong("expected `name(role):value`, as in cpus(eng):4".into());
                let (role, value) = rest.split_once(')').ok_or_else(form)?;
                let role = Role::new(role.trim()).map_err(|why| wrong(format!("the role {why}")))?;
                (role, format!("{}{value}", name.trim_end()))
            }
        };
        by_role.entry(role).or_default().push(plain);
    }
    let given: Vec<&str> = by_role.values().flatten().flat_map(|part| Quantities::kinds_in(part)).collect();
    let mut all = Resources::new();
    for (role, parts) in &by_role {
        let stack = if *role == Role::star() { Vec::new() } else { vec![role.clone()] };
        all.add(&Resources::of(Attribution::reserved(stack), Quantities::parse(&parts.join(";"), &given)?))?;
    }
    all.check_disjoint()?;
    Ok(all)
}

impl Quantities {
    /// The names of the kinds in a text that [`Self::parse`] accepts, including those with an amount of 0.
    pub(crate) fn kinds_in(text: &str) -> impl Iterator<Item = &str> {
        split(bare(text)).into_iter().filter_map(named).map(|(name, _)| name)
    }

    /// Reads the amounts of one role. `given` are the names of the kinds in all roles.
    pub(super) fn parse(text: &str, given: &[&str]) -> Result<Self, ResourceError> {
        let mut quantities = Self::default();
        let mut custom = Custom::default();
        let mut seen = BTreeSet::new();
        for part in split(bare(text)) {
            let wrong = |why: &str| ResourceError::Syntax { text: part.into(), why: why.into() };
            let Some((name, value)) = named(part) else {
                let digits = part.bytes().all(|b| b.is_ascii_digit());
                let comma = "expected `name:value`; a decimal point is `.`, not `,`";
                return Err(wrong(if digits { comma } else { "expected `name:value`, as in cpus:4" }));
            };
            if name.is_empty() || !name.bytes().all(|b| b.is_ascii_alphanumeric() || b"_-.".contains(&b)) {
                return Err(wrong("a name may contain only letters, digits, `_`, `-` and `.`"));
            }
            if let Some(kind) = misnamed(name, value, given) {
                return Err(wrong(&format!("this kind is called `{kind}`: write {kind}:{value}")));
            }
            if is_known(value) && name.starts_with(|c: char| c.is_ascii_digit()) {
                return Err(wrong(&format!("the kind comes first: write {value}:{name}")));
            }
            if !seen.insert(name) {
                return Err(wrong("this kind is given twice"));
            }
            let scalar = ScalarKind::ALL.into_iter().find(|k| k.name() == name);
            if let Some(list) = bracketed(value, '[', ']') {
                let ranges = Ranges::new(name, parse_ranges(list).map_err(|why| wrong(&why))?)?;
                match (scalar, name) {
                    (Some(_), _) => return Err(wrong("this kind is an amount, not ranges")),
                    (None, "ports") if ranges.iter().any(|(_, last)| last > PORT_MAX) => {
                        return Err(wrong("the highest port is 65535"));
                    }
                    (None, "ports") => quantities = quantities.with_ports(ranges),
                    (None, _) => drop(custom.ranges.insert(name.into(), ranges)),
                }
            } else if let Some(list) = bracketed(value, '{', '}') {
                if scalar.is_some() || name == "ports" {
                    return Err(wrong("this kind is not a set"));
                }
                let items: BTreeSet<String> =
                    list.split(',').map(|s| s.trim().to_owned()).filter(|s| !s.is_empty()).collect();
                // A missing brace would otherwise turn the following kinds into items.
                if let Some(item) = items.iter().find(|item| !is_balanced(item)) {
                    return Err(wrong(&format!("the item `{item}` has an unmatched bracket")));
                }
                custom.sets.insert(name.into(), items);
            } else if let Some(kind) = scalar {
                let amount = if kind.is_milli() { parse_cpus(value) } else { parse_bytes(value) };
                quantities.set(kind, amount.map_err(|why| wrong(&why))?);
            } else if name == "ports" {
                let ranges = if value.contains('-') { value } else { "31000-32000" };
                return Err(wrong(&format!("ports are ranges: write ports:[{ranges}]")));
            } else {
                let amount = parse_milli(bare(value)).map_err(|why| wrong(&why))?;
                custom.scalars.insert(name.into(), amount);
            }
        }
        Ok(quantities.with_custom(custom))
    }
}

/// The parts between `;`, `,` and line ends that are not within brackets; without the empty ones.
fn split(text: &str) -> Vec<&str> {
    let mut depth = 0u32;
    let between = |c: char| {
        match c {
            '[' | '{' | '(' => depth += 1,
            ']' | '}' | ')' => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && matches!(c, ';' | ',' | '\n')
    };
    text.split(between).map(str::trim).filter(|part| !part.is_empty()).collect()
}

/// Whether [`split`] is outside of brackets again at the end of `text`.
fn is_balanced(text: &str) -> bool {
    let step = |depth: usize, c| match c {
        '[' | '{' | '(' => Some(depth + 1),
        ']' | '}' | ')' => depth.checked_sub(1),
        _ => Some(depth),
    };
    text.chars().try_fold(0, step) == Some(0)
}

/// Name and value: `cpus:4`, `cpus=4`, or `cpus 4` as tables print it.
fn named(part: &str) -> Option<(&str, &str)> {
    let (name, value) = part.split_once([':', '=']).or_else(|| part.split_once(char::is_whitespace))?;
    Some((name.trim(), value.trim()))
}

fn is_known(name: &str) -> bool {
    name == "ports" || ScalarKind::ALL.iter().any(|kind| kind.name() == name)
}

/// The kind that is meant by a name that is nearly its own. `given` are all names in the text.
fn misnamed(name: &str, value: &str, given: &[&str]) -> Option<&'static str> {
    if is_known(name) {
        return None;
    }
    let lower = name.to_ascii_lowercase();
    let own = ScalarKind::ALL.iter().map(|kind| kind.name()).chain(["ports"]).find(|kind| *kind == lower);
    let nearly = NEARLY.iter().position(|(nearly, _)| *nearly == lower).map(|at| (at, NEARLY[at].1));
    own.or_else(|| {
        let (at, kind) = nearly?;
        let amount = !value.starts_with(['[', '{']);
        (at < NEVER || (amount && !given.contains(&kind))).then_some(kind)
    })
}

fn bracketed(value: &str, open: char, close: char) -> Option<&str> {
    value.strip_prefix(open)?.strip_suffix(close)
}

fn parse_ranges(list: &str) -> Result<Vec<(u64, u64)>, String> {
    let number = |s: &str| {
        let s = s.trim();
        let digits = s.bytes().all(|b| b.is_ascii_digit());
        s.parse::<u64>().ok().filter(|_| digits).ok_or_else(|| format!("`{s}` is not a number"))
    };
    list.split(',')
        .map(str::trim)
        .filter(|item| !item.is_empty())
        // Documents make a dash of the hyphen.
        .map(|item| match item.split_once(['-', '\u{2013}']) {
            Some((first, last)) => Ok((number(first)?, number(last)?)),
            None => number(item).map(|n| (n, n)),
        })
        .collect()
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use crate::Resources;
    use crate::resources::{AMOUNT_MAX, Quantities, Ranges};

    #[test]
    fn one_amount_has_many_forms() {
        let plain = Resources::parse("cpus:1.5;mem:6GiB;ports:[31000-31009]").unwrap();
        for text in [
            "cpus 1.5, mem 6GiB, ports [31000-31009]",
            "cpus=1.5;mem=6G;ports=[31000\u{2013}31009]",
            "\"cpus:1500m;mem:6144MiB;ports:[31000-31005,31006-31009]\"\r\n",
            "cpus : 1.5\nmem : 6 GiB\nports : [31000-31009]\n",
        ] {
            assert_eq!(Resources::parse(text), Ok(plain.clone()), "{text}");
        }
    }

    #[test]
    fn what_is_no_amount_is_refused_with_the_right_form() {
        let cases = [
            ("cpu:2;mem:1GiB", "write cpus:2"),
            ("CPUS:2", "write cpus:2"),
            ("cpus:1;memory:8GiB", "write mem:8GiB"),
            ("MEM:8GiB", "write mem:8GiB"),
            ("gpu:1", "write gpus:1"),
            ("port:[1-2]", "write ports:[1-2]"),
            ("cores:4;mem:1GiB", "write cpus:4"),
            ("ram:4GiB", "write mem:4GiB"),
            ("ports:31000-32000", "write ports:[31000-32000]"),
            ("ports:[31000-70000]", "65535"),
            ("ports:[+1-2]", "not a number"),
            ("500 ports", "the kind comes first"),
            ("mem:1024", "1024MiB"),
            ("cpus:1,5", "decimal point"),
            ("cpus:nan", "decimal number"),
            ("cpus:1e400", "decimal number"),
            ("cpus:-0", "minus"),
            ("cpus", "cpus:4"),
            ("fpga:2MiB", "decimal number"),
            ("racks:{a;zones:{b}", "`a;zones:{b` has an unmatched bracket"),
            ("racks:{a}b}", "`a}b` has an unmatched bracket"),
            ("cpus(eng:2", "name(role):value"),
            ("cpus():2", "the role"),
            ("cpus(a b):2", "the role"),
            ("cpus(eng):1;cpus(eng):2", "given twice"),
            ("cpus:1;cpus(*):2", "given twice"),
            ("ports:[80-90];ports(eng):[90-99]", "90 is listed twice"),
        ];
        for (text, part) in cases {
            let why = Resources::parse(text).expect_err(text).to_string();
            assert!(why.contains(part), "{text}: {why}");
        }
    }

    #[test]
    fn custom_kinds_keep_their_names() {
        for text in ["tpus:4", "cpus:4;cores:{0,1,2,3}", "cpus:4;cores:4", "network:10", "models:{a(80GB),b}"]
        {
            let read = Resources::parse(text).expect(text);
            assert_eq!(Resources::parse(&read.to_string()), Ok(read), "{text}");
        }
    }

    #[test]
    fn a_custom_kind_may_be_in_another_role_than_the_kind_that_it_resembles() {
        let read = Resources::parse("cpus:4;cores(db):2").expect("there are cpus");
        assert_eq!(read.entries().len(), 2);
        assert!(Resources::parse("mem:1GiB;cores(db):2").is_err());
    }

    proptest! {
        #[test]
        fn what_is_printed_can_be_typed(
            scalars in prop::array::uniform4(0..AMOUNT_MAX),
            shifts in prop::array::uniform4(0u32..64),
            ports in prop::collection::btree_set(0u64..=65_535, 0..8),
        ) {
            let amount = |at: usize| scalars[at].checked_shr(shifts[at]).unwrap_or(0);
            let ports = Ranges::new("ports", ports.into_iter().map(|port| (port, port))).expect("each is there once");
            let quantities = Quantities::scalars(amount(0), amount(1), amount(2), amount(3)).with_ports(ports);
            prop_assume!(!quantities.is_empty());
            let resources = Resources::from(quantities);
            prop_assert_eq!(Resources::parse(&resources.to_string()), Ok(resources));
        }
    }
}
