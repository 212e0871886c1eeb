//! The names of installations, and what a role's quota means for them. No I/O.
//!
//! A team's installation has a qualified name, such as `kafka.eng`, so its DNS names are under the team's own. Plain
//! names are cluster-wide, like services outside of groups, and so need a grant on the default role.

use proffer_client::roles::RoleRow;
use proffer_marathon::{PathId, Tree};
use proffer_packages::plan::Installation;
use proffer_types::discovery::names_of_path;
use proffer_types::quota::show_amount;
use proffer_types::team::team_of;
use proffer_types::{Quantities, Role};

use super::access::Access;
use super::fault::Fault;
use crate::packages::Snapshot;

/// For each team. Every installation is surveyed at each event of any of them.
const INSTALLATIONS_MAX: usize = 256;

/// The installation that a caller means by `name`. Teams can leave out the role. `eng/kafka` and `kafka.eng` name the one in that role.
pub(super) fn find<'a>(
    access: &Access,
    snapshot: &'a Snapshot,
    name: &str,
) -> Result<&'a Installation, Fault> {
    let path = name.rsplit('.').collect::<Vec<_>>().join("/");
    let by_role = || snapshot.installations.values().find(|it| it.role == path);
    let exact =
        snapshot.installations.get(name).or_else(by_role).map(|it| &**it).filter(|it| access.sees(&it.role));
    let prefix = format!("{name}.");
    let qualified =
        snapshot.installations.range(prefix.clone()..).take_while(|(key, _)| key.starts_with(&prefix));
    let seen = qualified.map(|(_, it)| &**it).filter(|it| it.short_name() == name && access.sees(&it.role));
    let (own, foreign): (Vec<_>, Vec<_>) = seen.partition(|it| access.changes(&it.role));
    let candidates = if own.is_empty() && exact.is_none() { foreign } else { own };
    match (exact, &candidates[..]) {
        (Some(exact), _) if candidates.is_empty() || access.changes(&exact.role) => Ok(exact),
        // An administrator who repeats `uninstall kafka` must not reach a team's.
        (_, [only]) if !access.changes_all() => Ok(only),
        (_, []) => Err(Fault::new(
            404,
            format!("no package is installed as {name:?}; `proffer package list` shows the names"),
        )),
        (_, several) => {
            let names = Vec::from_iter(several.iter().take(10).map(|it| it.name.as_str())).join(", ");
            Err(Fault::new(404, format!("no package is installed as {name:?}; use the full name: {names}")))
        }
    }
}

/// The shortest name by which the caller reaches an installation.
pub(super) fn shown_name(access: &Access, snapshot: &Snapshot, installation: &Installation) -> String {
    let short = installation.short_name();
    let is_enough = find(access, snapshot, short).is_ok_and(|found| found.name == installation.name);
    if is_enough { short } else { &installation.name }.to_owned()
}

/// The name of an installation that is requested as `name` under the role `parent`.
pub(super) fn choose(
    access: &Access,
    (snapshot, tree): (&Snapshot, &Tree),
    default_role: &str,
    (name, parent): (&str, &str),
) -> Result<String, Fault> {
    let all = || snapshot.installations.values();
    let short = name.split('.').next().unwrap_or(name);
    let (role, qualified) = (format!("{parent}/{short}"), Installation::qualified_name(short, parent));
    let is_free = |name: &str| {
        let path = name.rsplit('.').collect::<Vec<_>>().join("/");
        let is_service = |id: PathId| tree.get(&id).is_some() || tree.services_in(&id).next().is_some();
        !path.parse().is_ok_and(is_service)
            && snapshot.installations.get(name).is_none_or(|it| it.role == role)
    };
    let is_plain = || {
        let is_team = all().any(|other| team_of(&other.role) == name && team_of(parent) != name);
        access.changes(default_role) && is_free(name) && !is_team
    };
    let earlier = all().find(|earlier| earlier.role == role);
    let chosen = match earlier {
        Some(earlier) => earlier.name.as_str(),
        // `Installation::new` checks a name that is qualified already.
        None if name != short || parent == default_role || is_plain() => name,
        None => &qualified,
    };
    if !is_free(chosen) {
        return Err(Fault::new(409, format!("the name {name} is in use; choose another one with --name")));
    }
    let team = team_of(parent);
    if earlier.is_none() && all().filter(|other| team_of(&other.role) == team).count() >= INSTALLATIONS_MAX {
        return Err(Fault::new(
            409,
            format!("the role {team} has {INSTALLATIONS_MAX} packages, which is the limit; uninstall one"),
        ));
    }
    Ok(chosen.to_owned())
}

/// Refuses a new service that would have the id or a DNS name of a package. Another team's package never takes a
/// whole group.
pub(super) fn check_service(snapshot: &Snapshot, id: &PathId, role: &str) -> Result<(), Fault> {
    let installed = |name: &str| snapshot.installations.get(name).filter(|it| !it.is_uninstalled());
    let names = names_of_path(id.as_str());
    let dotted = names.last().map_or("", String::as_str);
    let by_dns =
        dotted.split_once('.').and_then(|(pod, name)| installed(name).filter(|it| it.may_have_pod(pod)));
    let by_group = id.segments().next().and_then(installed).filter(|it| team_of(&it.role) == team_of(role));
    match by_group.or(by_dns).or_else(|| installed(&id.as_str()[1..])).or_else(|| installed(dotted)) {
        Some(package) => Err(Fault::new(
            409,
            format!("'/{}' is an installed package; choose another id than '{id}'", package.name),
        )),
        None => Ok(()),
    }
}

/// The settings and the consumption of an installation's role and those above it.
#[derive(Default)]
pub(super) struct Quotas(Vec<RoleRow>);

impl Quotas {
    pub(super) fn new(role: &str, mut rows: Vec<RoleRow>) -> Self {
        let role = Role::new(role).unwrap_or_default();
        rows.retain(|row| Role::new(&row.name).is_ok_and(|above| role.is_within(&above)));
        Self(rows)
    }

    /// Why `more` would exceed a limit.
    pub(super) fn exceeded(&self, more: &Quantities) -> Option<String> {
        self.0.iter().find_map(|row| {
            let (kind, most) = more.amounts().find_map(|(kind, more)| {
                let most = *row.limit.as_ref()?.amounts.get(kind)?;
                (consumed(row, kind).saturating_add(more) > most).then_some((kind, most))
            })?;
            let [most, used, more] = [most, consumed(row, kind), more.amount(kind)].map(|it| show_amount(kind, it));
            Some(format!("it needs {kind}:{more} more, but role {} has a limit of {kind}:{most} and consumes {kind}:{used}", row.name))
        })
    }

    /// Whether an unused guarantee covers `more`, so that the masters would preempt other roles for it.
    pub(super) fn guarantee(&self, more: &Quantities) -> bool {
        self.0.iter().any(|row| {
            let guaranteed = row.guarantee.iter().flat_map(|quota| &quota.amounts);
            let mut kinds = guaranteed.filter(|(kind, most)| **most > 0 && more.amount(kind) > 0).peekable();
            kinds.peek().is_some()
                && kinds.all(|(kind, most)| consumed(row, kind).saturating_add(more.amount(kind)) <= *most)
        })
    }
}

fn consumed(row: &RoleRow, kind: &str) -> u64 {
    row.consumed.as_ref().and_then(|quota| quota.amounts.get(kind)).copied().unwrap_or(0)
}
