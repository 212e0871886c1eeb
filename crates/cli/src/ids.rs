//! Tasks, frameworks, agents and executors as they are named on the command line.
//!
//! Names that people chose are taken whole by every verb that changes something: what begins like a name is another
//! name, and a task that is gone must not hand its fate to the next in the alphabet. Verbs that only read take a
//! beginning too. Ids that the cluster made may be shortened to their number, or a unique beginning of it.

use std::collections::{BTreeMap, BTreeSet};

use proffer_client::rows::{TaskFilter, TaskRow};
use proffer_types::{AgentId, CellTag, ErrorReason, FrameworkId, TaskId};

use crate::cmd::Cluster;
use crate::fail::{Code, Failure};
use crate::nearest::nearest;
use crate::render::{Executor, tell, text};

/// Most candidates that an ambiguity lists.
const LISTED_MAX: usize = 20;

/// What a verb does with the thing that is named.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Use {
    /// It shows it: the beginning of a name is enough.
    Read,
    /// It ends it, or changes something in it: the name must be whole.
    Change,
}

/// `TASK` or `FRAMEWORK/TASK`; neither part is empty.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TaskName {
    pub(crate) framework: Option<String>,
    pub(crate) task: String,
}

impl TaskName {
    /// Reads a name. A missing part is what an unset variable leaves, and is refused before anything is done.
    pub(crate) fn parse(text: &str) -> Result<Self, String> {
        // As `service list` prints an id.
        let text = text.strip_prefix('/').filter(|it| it.contains('/')).unwrap_or(text);
        let (framework, task) = match text.split_once('/') {
            Some((framework, task)) => (Some(framework), task),
            None => (None, text),
        };
        let missing = |what: &str| format!("{what}: is a variable not set? (write TASK or FRAMEWORK/TASK)");
        match (framework, task) {
            (None, "") => Err(missing("it is empty")),
            (Some(""), _) => Err(missing("there is no framework before the `/`")),
            (Some(_), "") => Err(missing("there is no task after the `/`")),
            _ => Ok(Self { framework: framework.map(str::to_owned), task: task.to_owned() }),
        }
    }
}

impl std::fmt::Display for TaskName {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let name = match &self.framework {
            Some(framework) => format!("{framework}/{}", self.task),
            None => self.task.clone(),
        };
        f.write_str(&text::clean(&name))
    }
}

/// The framework that `given` names.
pub(crate) async fn framework(cluster: &Cluster, given: &str, how: Use) -> Result<FrameworkId, Failure> {
    if let Ok((cell, id)) = FrameworkId::parse(given) {
        match cluster.admin.framework(id).await {
            Ok(row) if cell == cluster.cell() => return Ok(row.id),
            Ok(_) => return Err(other_cell("framework", given, cluster.cell())),
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
    }
    let all = cluster.admin.frameworks(true).await?;
    let cell = cluster.cell();
    let ids: Vec<(String, &str)> =
        all.iter().map(|row| (row.id.text(cell), row.info.name.as_str())).collect();
    pick("framework", given, &ids, how, "proffer framework list --completed").map(|at| all[at].id)
}

/// The agent that `given` names. To change something, its number must be whole: agents that were removed are in no
/// list, and the next one that begins alike must not take their place.
pub(crate) async fn agent(cluster: &Cluster, given: &str, how: Use) -> Result<AgentId, Failure> {
    let number = u64::from_str_radix(given, 16).ok().filter(|_| how == Use::Change).map(AgentId);
    let (cell, id) = match AgentId::parse(given) {
        Ok((cell, id)) => (Some(cell), Some(id)),
        Err(_) => (None, number),
    };
    if let Some(id) = id {
        match cluster.admin.agent(id).await {
            Ok(row) if cell.is_none_or(|cell| cell == cluster.cell()) => return Ok(row.id),
            Ok(_) => return Err(other_cell("agent", given, cluster.cell())),
            Err(error) if error.refused().is_some_and(|refused| refused.reason == ErrorReason::AgentGone) => {
                let what = format!("agent {} is gone: an operator has removed it", text::clean(given));
                return Err(Failure::new(Code::NotFound, what)
                    .next(proffer_records::advice(ErrorReason::AgentGone.name())));
            }
            Err(error) if error.is_not_found() => {}
            Err(error) => return Err(error.into()),
        }
    }
    let all = cluster.admin.agents().await?;
    let cell = cluster.cell();
    let ids: Vec<(String, &str)> = all.iter().map(|row| (row.id.text(cell), row.hostname.as_str())).collect();
    const LIST: &str = "proffer agent list";
    // A host name that is also a number could be meant for an agent that was removed.
    let may_be_id = id.is_some() || ids.iter().any(|(id, _)| id.rsplit('_').next() == Some(given));
    match &Vec::from_iter(all.iter().filter(|row| !may_be_id && row.hostname == given))[..] {
        [] => {}
        [row] => return Ok(row.id),
        rows => return Err(several("agent", given, rows.iter().map(|row| row.id.text(cell)).collect())),
    }
    let at = pick("agent", given, &ids, how, LIST)?;
    if how == Use::Change {
        return Err(none("agent", given, Some(&ids[at].0), LIST));
    }
    Ok(all[at].id)
}

/// The task that `given` names. Of several with the same name it is the one that has not ended.
pub(crate) async fn task(
    cluster: &Cluster,
    given: &TaskName,
    how: Use,
) -> Result<(FrameworkId, TaskId), Failure> {
    // A team sees its tasks, but their framework only while that asks for offers in one of its roles.
    if let Some(Ok((cell, id))) = given.framework.as_deref().map(FrameworkId::parse)
        && let Ok(Some(found)) = named(cluster, given, Some(id)).await
        && cell == cluster.cell()
    {
        return Ok(found);
    }
    let of = match &given.framework {
        Some(framework_given) => Some(framework(cluster, framework_given, how).await?),
        None => None,
    };
    if let Some(found) = named(cluster, given, of).await? {
        return Ok(found);
    }
    let filter = TaskFilter { framework: of, ..TaskFilter::default() };
    let all = Candidate::all(cluster, &filter).await?;
    match beginning(given, how, &all)? {
        Some(found) => {
            if !cluster.quiet {
                tell!("proffer: {given} matches task {}", text::clean(found.1.as_str()));
            }
            Ok(found)
        }
        None => Err(no_task(given, &all)),
    }
}

/// The task whose name is `given` and no other; `None` if there is none.
pub(crate) async fn whole_name(
    cluster: &Cluster,
    given: &TaskName,
) -> Result<Option<(FrameworkId, TaskId)>, Failure> {
    let of = match &given.framework {
        Some(framework_given) => Some(framework(cluster, framework_given, Use::Change).await?),
        None => None,
    };
    named(cluster, given, of).await
}

async fn named(
    cluster: &Cluster,
    given: &TaskName,
    framework: Option<FrameworkId>,
) -> Result<Option<(FrameworkId, TaskId)>, Failure> {
    let Ok(task_id) = TaskId::new(&given.task) else { return Ok(None) };
    let filter = TaskFilter { framework, task_id: Some(task_id), ..TaskFilter::default() };
    choose(given, Candidate::all(cluster, &filter).await?)
}

/// The executor that `given` names: by its launch, as `FRAMEWORK/EXECUTOR`, or `EXECUTOR` where that is unique.
pub(crate) async fn executor(cluster: &Cluster, given: &str) -> Result<Executor, Failure> {
    const LIST: &str = "proffer executor list --ended";
    let rows = cluster.admin.executors(None, true).await?;
    let cell = cluster.cell();
    let mut all: Vec<Executor> = rows.into_iter().map(|row| Executor::new(row, cell)).collect();
    let launches: Vec<(String, &str)> =
        all.iter().map(|one| (one.launch_id.clone(), one.executor_id.as_str())).collect();
    if given.starts_with("lch_") {
        let at = pick("executor", given, &launches, Use::Read, LIST)?;
        return Ok(all.swap_remove(at));
    }
    let names = |one: &Executor| {
        let whole = format!("{}/{}", one.framework_id, one.executor_id);
        given == one.executor_id || given == whole || (given.contains('/') && whole.starts_with(given))
    };
    let found: Vec<usize> = (0..all.len()).filter(|at| names(&all[*at])).collect();
    match found[..] {
        [] => {
            Err(none("executor", given, nearest(given, all.iter().map(|one| one.executor_id.as_str())), LIST))
        }
        [at] => Ok(all.swap_remove(at)),
        _ => Err(several("executor", given, found.iter().map(|at| launches[*at].0.clone()).collect())),
    }
}

/// A task that may be meant.
#[derive(Clone, Debug)]
struct Candidate {
    id: (FrameworkId, TaskId),
    /// `FRAMEWORK/TASK`
    name: String,
    /// The name of its state, if it has ended.
    ended: Option<&'static str>,
}

impl Candidate {
    fn new(row: TaskRow, cell: CellTag) -> Self {
        let state = row.status.state;
        Self {
            name: format!("{}/{}", row.framework.text(cell), row.task_id),
            id: (row.framework, row.task_id),
            ended: state.is_terminal().then(|| state.name()),
        }
    }

    async fn all(cluster: &Cluster, filter: &TaskFilter) -> Result<Vec<Self>, Failure> {
        let rows = cluster.admin.tasks(filter).await?;
        let cell = cluster.cell();
        Ok(rows.into_iter().map(|row| Self::new(row, cell)).collect())
    }
}

/// The only one of `found` that has not ended, or else the only one; `None` if there is none. All have the same name.
fn choose(given: &TaskName, found: Vec<Candidate>) -> Result<Option<(FrameworkId, TaskId)>, Failure> {
    let live = found.iter().any(|one| one.ended.is_none());
    // A framework that used the name again has one such task.
    let found: BTreeMap<String, Candidate> = found
        .into_iter()
        .filter(|one| one.ended.is_none() == live)
        .map(|one| (one.name.clone(), one))
        .collect();
    if found.len() > 1 {
        let state = |one: &Candidate| one.ended.map_or_else(String::new, |state| format!(" ({state})"));
        let names = found.values().map(|one| format!("{}{}", one.name, state(one))).collect();
        return Err(several("task", &given.to_string(), names));
    }
    Ok(found.into_values().next().map(|one| one.id))
}

/// The task whose name begins with `given`, if that is enough and only one name does.
fn beginning(
    given: &TaskName,
    how: Use,
    all: &[Candidate],
) -> Result<Option<(FrameworkId, TaskId)>, Failure> {
    if how == Use::Change {
        return Ok(None);
    }
    let found: Vec<Candidate> =
        all.iter().filter(|one| one.id.1.as_str().starts_with(&given.task)).cloned().collect();
    let names: BTreeSet<&str> = found.iter().map(|one| one.id.1.as_str()).collect();
    if names.len() > 1 {
        let names = found.iter().map(|one| one.name.clone()).collect();
        return Err(several("task", &given.to_string(), names));
    }
    choose(given, found)
}

fn no_task(given: &TaskName, all: &[Candidate]) -> Failure {
    let names =
        |ended: bool| all.iter().filter(move |one| one.ended.is_some() == ended).map(|one| one.id.1.as_str());
    let like = nearest(&given.task, names(false)).or_else(|| nearest(&given.task, names(true)));
    none("task", &given.to_string(), like, "proffer task list")
}

/// Which of `ids` is meant by `given`: the very id, its number, or a beginning that only one has. Each id comes with
/// the name that people know it by.
fn pick(kind: &str, given: &str, ids: &[(String, &str)], how: Use, list: &str) -> Result<usize, Failure> {
    let number = |id: &str| id.rsplit('_').next().unwrap_or_default().to_owned();
    if let Some(at) = ids.iter().position(|(id, _)| id == given || number(id) == given) {
        return Ok(at);
    }
    let begins = |id: &str| {
        let number = number(id);
        // Up to its number an id is like all others: `fw_7f3a_` names none, however few there are.
        let common = id.len() - number.len();
        !given.is_empty() && (number.starts_with(given) || (given.len() > common && id.starts_with(given)))
    };
    let found: Vec<usize> = (0..ids.len()).filter(|at| begins(&ids[*at].0)).collect();
    // `fw_7f3a_1` is the whole id of another framework than `fw_7f3a_1c`, which may be gone.
    let other = how == Use::Change && given.contains('_');
    match found[..] {
        [at] if !other => Ok(at),
        [at] => Err(none(kind, given, Some(&ids[at].0), list)),
        [] if !given.is_empty() && ids.iter().any(|(id, _)| id.starts_with(given)) => {
            Err(several(kind, given, ids.iter().map(|(id, _)| id.clone()).collect()))
        }
        [] => {
            let called: Vec<&str> =
                ids.iter().filter(|(_, name)| *name == given).map(|(id, _)| id.as_str()).collect();
            let like = match called[..] {
                [id] => Some(id),
                _ => nearest(given, ids.iter().map(|(id, _)| id.as_str())),
            };
            Err(none(kind, given, like, list))
        }
        _ => Err(several(kind, given, found.iter().map(|at| ids[*at].0.clone()).collect())),
    }
}

fn none(kind: &str, given: &str, like: Option<&str>, list: &str) -> Failure {
    let meant = like.map_or_else(String::new, |like| format!("; did you mean `{}`?", text::clean(like)));
    let what = format!("there is no {kind} `{}`{meant}", text::clean(given));
    Failure::new(Code::NotFound, what).next(format!("list them with `{list}`"))
}

fn several(kind: &str, given: &str, names: Vec<String>) -> Failure {
    let mut listed: Vec<String> = names.iter().take(LISTED_MAX).map(|name| text::clean(name)).collect();
    if names.len() > LISTED_MAX {
        listed.push(format!("and {} more", names.len() - LISTED_MAX));
    }
    let what = match names.len() {
        1 => format!("{kind} `{}` is not a full name or id", text::clean(given)),
        count => format!("{kind} `{}` is ambiguous: {count} match", text::clean(given)),
    };
    Failure::new(Code::Conflict, what)
        .next(format!("specify one of them in full:\n    {}", listed.join("\n    ")))
}

fn other_cell(kind: &str, given: &str, cell: CellTag) -> Failure {
    let what = format!(
        "{kind} `{given}` belongs to another cluster: this cluster's ids have the tag {:04x}",
        cell.0
    );
    Failure::new(Code::NotFound, what).next("specify that cluster's masters with --master")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ids() -> Vec<(String, &'static str)> {
        let id = |id: &str, name| (id.to_owned(), name);
        vec![id("fw_7f3a_1", "a"), id("fw_7f3a_1c", "b"), id("fw_7f3a_1d", "c"), id("fw_7f3a_2e", "batch")]
    }

    #[test]
    fn a_beginning_is_enough_where_it_is_unique() {
        let pick = |given: &str| pick("framework", given, &ids(), Use::Read, "proffer framework list");
        assert_eq!(pick("fw_7f3a_1"), Ok(0), "the very name, though others begin with it");
        assert_eq!(pick("1c"), Ok(1));
        assert_eq!(pick("2"), Ok(3));
        assert_eq!(pick("fw_7f3a_2"), Ok(3));
        assert_eq!(pick("fw_7f3a_1d"), Ok(2));
        let ambiguous = pick("fw_7f3a_").unwrap_err();
        assert_eq!(ambiguous.code.number(), 6);
        assert!(ids().iter().all(|(id, _)| ambiguous.next.contains(id)), "{ambiguous}");
        let missing = pick("ff").unwrap_err();
        assert_eq!(missing.code.number(), 3);
        assert!(missing.to_string().contains("proffer framework list"));
        assert_eq!(pick("").unwrap_err().code.number(), 3);
        assert!(pick("batch").unwrap_err().to_string().contains("did you mean `fw_7f3a_2e`"));
    }

    #[test]
    fn what_changes_something_takes_no_part_of_an_id_for_another() {
        let one = &ids()[3..];
        let pick =
            |given: &str, how| pick("framework", given, one, how, "").map_err(|error| error.code.number());
        // `fw_7f3a_$UNSET`
        for how in [Use::Read, Use::Change] {
            for given in ["", "fw", "fw_", "fw_7f3a", "fw_7f3a_"] {
                assert!(pick(given, how).is_err(), "{given}");
            }
        }
        assert_eq!((pick("fw_7f3a_2", Use::Read), pick("fw_7f3a_2", Use::Change)), (Ok(0), Err(3)));
        assert_eq!((pick("2e", Use::Change), pick("2", Use::Change)), (Ok(0), Ok(0)));
    }

    #[test]
    fn a_missing_part_of_a_name_is_refused() {
        let name = |framework: Option<&str>, task: &str| {
            Ok(TaskName { framework: framework.map(str::to_owned), task: task.into() })
        };
        assert_eq!(TaskName::parse("web:blue"), name(None, "web:blue"));
        assert_eq!(TaskName::parse("fw_1_2/-x ö"), name(Some("fw_1_2"), "-x ö"));
        for text in ["", "/", "/web", "fw_1_2/"] {
            assert!(TaskName::parse(text).unwrap_err().contains("variable"), "{text}");
        }
    }

    fn candidate(framework: u64, name: &str, ended: Option<&'static str>) -> Candidate {
        let id = FrameworkId(framework);
        Candidate {
            name: format!("{}/{name}", id.text(CellTag(1))),
            id: (id, TaskId::new(name).unwrap()),
            ended,
        }
    }

    #[test]
    fn tasks_of_one_name_are_told_apart_by_their_framework() {
        let all = vec![
            candidate(1, "web", None),
            candidate(1, "web.2", None),
            candidate(2, "web", None),
            candidate(2, "web.3", Some("KILLED")),
            candidate(2, "db", None),
        ];
        let name = TaskName::parse("web").unwrap();
        let error = choose(&name, vec![all[0].clone(), all[2].clone()]).unwrap_err();
        assert_eq!(error.code.number(), 6);
        assert!(error.next.contains("fw_0001_1/web") && !error.next.contains("web."), "{error}");
        assert_eq!(choose(&name, Vec::new()), Ok(None));
        let begins = |given: &str, how| {
            let found = beginning(&TaskName::parse(given).unwrap(), how, &all);
            found.map(|found| found.map(|(_, task)| task.to_string())).map_err(|error| error.code.number())
        };
        assert_eq!(begins("web.3", Use::Read), Ok(Some("web.3".into())));
        assert_eq!(begins("web.", Use::Read), Err(6));
        assert_eq!((begins("d", Use::Read), begins("d", Use::Change)), (Ok(Some("db".into())), Ok(None)));
        let error = no_task(&TaskName::parse("wbe").unwrap(), &all);
        assert_eq!(error.code.number(), 3);
        assert!(error.what.contains("there is no task `wbe`; did you mean `web`?"), "{error}");
    }

    #[test]
    fn the_one_that_runs_is_meant() {
        let name = TaskName::parse("web").unwrap();
        let ended = |framework| candidate(framework, "web", Some("FINISHED"));
        let found = choose(&name, vec![ended(1), candidate(2, "web", None), ended(3)]);
        assert_eq!(found.unwrap().unwrap().0, FrameworkId(2));
        assert_eq!(choose(&name, vec![ended(1)]).unwrap().unwrap().0, FrameworkId(1));
        let error = choose(&name, vec![ended(1), ended(2)]).unwrap_err();
        assert!(error.next.contains("fw_0001_2/web (FINISHED)"), "{error}");
    }
}
