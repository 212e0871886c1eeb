//! Random histories of sets, beside users who write to their members, with revoked grants and failovers.
//!
//! 1. For each service and job, the daemon performs only the newest accepted write.
//! 2. It removes only what the newest write prunes, and only once that write's services work.
//! 3. A set deploys its project, its services and its jobs in that order.
//! 4. After any history, a working set is deployed completely, and nothing remains to do.

use std::collections::{BTreeMap, BTreeSet};

use proffer_jobs::{Zones, parse_job};
use proffer_marathon::project::{Prune, Step};
use proffer_marathon::{PathId, labels};
use serde_json::{Value, json};

use super::histories::{below, seeds};
use super::model::{Model, app, cmd, id, migrate, shop, spec};
use crate::{Members, Revision, Set, Submission, obstacles};

const TOOLS: [&str; 3] = ["tool-a", "tool-b", "tool-c"];
/// The second depends on the first.
const JOBS: [&str; 2] = ["shop.export", "shop.report"];

/// A service outside the project.
fn tool(name: &str, cmd: &str) -> Value {
    json!({"id": id(name), "cmd": cmd, "role": "shop"})
}

/// The files of one `apply`. The commands of their definitions end with its number.
#[derive(Clone, Debug, Default)]
struct Files {
    project: Vec<Step>,
    services: Vec<Value>,
    jobs: Vec<Value>,
}

impl Files {
    fn parts(&mut self) -> impl Iterator<Item = &mut Value> {
        let of_project = self.project.iter_mut().flat_map(|step| match step {
            Step::Deploy(apps) => apps.as_mut_slice(),
            Step::Run(job) => std::slice::from_mut(job),
        });
        of_project.chain(&mut self.services).chain(&mut self.jobs)
    }

    fn ids(&mut self) -> BTreeSet<String> {
        self.parts().map(|it| it["id"].as_str().unwrap().into()).collect()
    }
}

impl Model {
    /// As `proffer apply --set all --adopt`. Returns what it prunes.
    fn apply(&mut self, mut files: Files, waits: bool, prunes: bool) -> Vec<String> {
        let (members, ids, name) =
            (Members::of(self.observed(), |_| true), files.ids(), Some("all".to_owned()));
        let sets = members.assign(&ids, (&name, true), &mut Vec::new()).unwrap();
        files.parts().for_each(|it| sets.label_job(it));
        let jobs = files
            .jobs
            .iter()
            .map(|it| (parse_job(it, None, &Zones::none()).unwrap().job, Vec::new()))
            .collect();
        let (roles, services) = (["shop".into()].into(), files.services);
        let mut set = Set { name, roles, waits: waits || prunes, prunes, services, jobs, ..Set::default() };
        let pruned = members.pruned(&set, &ids, &mut Vec::new()).unwrap_or_default();
        let mut projects = Vec::new();
        if !files.project.is_empty() {
            set.projects.push((shop(), 0));
            projects.push((self.revision(files.project, false, Prune::Never, None), u64::MAX));
        }
        let orphans = BTreeSet::from_iter(pruned.iter().cloned());
        let (is_whole, prune, set) = (!orphans.is_empty(), Prune::WhenHealthy, Some(set));
        let revision =
            Revision::new(&shop(), Submission { is_whole, prune, orphans, set, ..Default::default() })
                .unwrap();
        let mut all = self.projects.clone();
        all.submit_set(&shop(), revision, projects, self.observed());
        self.projects = all;
        pruned
    }

    /// The command of each service and job.
    fn commands(&self) -> BTreeMap<String, String> {
        let services = self.desired.tree().services().values().map(|it| (it.id().to_string(), &it.spec));
        let jobs = self.jobs.all().map(|it| (it.id().to_owned(), &it.record.definition.meaning().unwrap().0));
        services.chain(jobs).map(|(id, spec)| (id, cmd(spec).into())).collect()
    }
}

struct History {
    model: Model,
    random: u64,
    /// The files of each write, by its number. A user's own write has none.
    writes: Vec<Files>,
    /// The number of the newest write to each service and job, and whether that keeps it.
    newest: BTreeMap<String, (usize, bool)>,
    /// Every definition that has been stored.
    stored: BTreeSet<(String, String)>,
    log: Vec<String>,
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            let all =
                Vec::from_iter(self.model.projects.all().map(|(id, it)| format!("{id}: {:?}", it.status)));
            eprintln!("{}\n{}", self.log.join("\n"), all.join("\n"));
        }
    }
}

impl History {
    fn below(&mut self, bound: usize) -> usize {
        below(&mut self.random, bound)
    }

    fn command(&mut self, may_fail: bool) -> String {
        format!("{}-{}", if may_fail && self.below(8) == 0 { "bad" } else { "good" }, self.writes.len())
    }

    fn project(&mut self, may_fail: bool) -> Vec<Step> {
        let (job, web) = (self.command(may_fail), self.command(may_fail));
        vec![migrate("migrate", &job), Step::Deploy(vec![app("web", &web)])]
    }

    fn accept(&mut self, what: &str, files: Files, kept: BTreeSet<String>, removed: Vec<String>) {
        let number = self.writes.len();
        self.log.push(format!("{number}: {what} {kept:?} without {removed:?}, at {}", self.model.census()));
        self.newest.extend(kept.into_iter().map(|id| (id, (number, true))));
        self.newest.extend(removed.into_iter().map(|id| (id, (number, false))));
        self.writes.push(files);
    }

    fn apply(&mut self, is_last: bool) {
        let (mut files, first) = (Files::default(), self.below(TOOLS.len()));
        if self.below(2) == 0 {
            files.project = self.project(!is_last);
        }
        for (index, name) in TOOLS.into_iter().enumerate() {
            if index == first || self.below(3) == 0 {
                files.services.push(tool(name, &self.command(!is_last)));
            }
        }
        for (index, id) in JOBS.into_iter().enumerate().take(self.below(3)) {
            let (run, parents) =
                (json!({"cmd": self.command(false), "cpus": 1, "mem": 32}), JOBS[..index].iter());
            files.jobs.push(json!({"id": id, "run": run, "dependencies": Vec::from_iter(parents.map(|id| json!({"id": id})))}));
        }
        let (waits, prunes, kept) = (self.below(2) == 0, is_last || self.below(2) == 0, files.ids());
        self.model.is_revoked = false;
        let mut removed = self.model.apply(files.clone(), waits, prunes);
        // What an earlier set has yet to create is unwanted too.
        let unwanted = self.newest.iter().filter(|(id, (number, _))| {
            prunes && !kept.contains(*id) && !self.writes[*number].services.is_empty()
        });
        let existing = self.model.commands();
        removed.extend(unwanted.map(|(id, _)| id.clone()).filter(|id| !existing.contains_key(id)));
        self.accept(&format!("apply, waits {waits}, prunes {prunes}:"), files, kept, removed);
    }

    fn act_as_user(&mut self) {
        let (name, existing) = (TOOLS[self.below(TOOLS.len())], self.model.commands());
        let own = id(name).to_string();
        match self.below(12) {
            0 | 1 => {
                let command = self.command(true);
                self.model.put(spec(&tool(name, &command)));
                self.accept("put", Files::default(), [own].into(), Vec::new());
            }
            2 if existing.contains_key(&own) => {
                self.model.remove(&id(name));
                self.accept("remove", Files::default(), BTreeSet::new(), vec![own]);
            }
            3 if existing.contains_key(JOBS[1]) => {
                self.model.remove_job(JOBS[1]);
                self.accept("remove", Files::default(), BTreeSet::new(), vec![JOBS[1].into()]);
            }
            4 => {
                let mut files = Files { project: self.project(true), ..Files::default() };
                self.model.add(files.project.clone(), false);
                self.accept("add", Files::default(), files.ids(), Vec::new());
            }
            5 => {
                self.log.push("revoke".into());
                self.model.is_revoked = true;
            }
            _ => self.apply(false),
        }
    }

    /// Whether the services among `parts` have been stored as they are there.
    fn was_stored<'a>(&self, parts: impl IntoIterator<Item = &'a Value>) -> bool {
        let text = |value: &Value| value.as_str().unwrap().to_owned();
        parts.into_iter().all(|it| self.stored.contains(&(text(&it["id"]), text(&it["cmd"]))))
    }

    fn run_revision(&mut self) {
        let all = self.model.unsettled();
        let Some(revision) = all.get(self.below(all.len().max(1))) else { return };
        let before = self.model.commands();
        self.model.run_revision(revision);
        let after = self.model.commands();
        assert!(!self.model.is_revoked || before == after, "a write without grants");
        for (id, command) in after.iter().filter(|(id, it)| before.get(*id) != Some(it)) {
            let (number, is_kept) = self.newest[id];
            assert!(is_kept && command.ends_with(&format!("-{number}")), "property 1: {id} became {command}");
            let Files { project, services, .. } = &self.writes[number];
            let web = project
                .last()
                .into_iter()
                .flat_map(|it| if let Step::Deploy(apps) = it { &apps[..] } else { &[] });
            assert!(!id.contains("tool") || self.was_stored(web), "property 3: {id}");
            assert!(!JOBS.contains(&&**id) || self.was_stored(services), "property 3: {id}");
        }
        for id in before.keys().filter(|id| !after.contains_key(*id)) {
            let (number, is_kept) = self.newest[id];
            let services = &self.writes[number].services;
            let works = services.iter().all(|it| it["cmd"].as_str().unwrap().starts_with("good"));
            assert!(
                !is_kept && works && !services.is_empty() && self.was_stored(services),
                "property 2: {id}"
            );
        }
        self.stored.extend(after);
    }

    fn play(&mut self) {
        for _ in 0..12 {
            self.act_as_user();
            let longest = [8, 40, 160][self.below(3)];
            for _ in 0..self.below(longest) {
                match self.below(20) {
                    0 => self.model.fail_over(),
                    1 | 2 => self.model.end_migration(),
                    3..=5 => self.model.run_agent(),
                    6..=9 => self.model.run_services(),
                    _ => self.run_revision(),
                }
            }
        }
        self.apply(true);
        self.model.settle();
        self.model.settle();
        let (last, tree) = (self.writes.len() - 1, self.model.desired.tree());
        let services = tree.services().values().map(|it| (it.id().to_string(), &it.spec));
        let jobs =
            self.model.jobs.all().map(|it| (it.id().to_owned(), &it.record.definition.meaning().unwrap().0));
        let members = services.chain(jobs).filter(|(_, spec)| spec.labels().contains_key(labels::SET));
        let found = BTreeMap::from_iter(members.map(|(id, spec)| (id, cmd(spec).to_owned())));
        let wanted = self.writes[last].ids().into_iter().map(|id| (id, format!("good-{last}")));
        assert_eq!(found, wanted.collect(), "property 4");
        assert!(self.model.unsettled().iter().all(|id| *id == shop()), "property 4");
    }
}

#[test]
fn random_histories_keep_the_properties() {
    for seed in seeds() {
        let log = vec![format!("of sets, seed {seed}: its commands were")];
        let (writes, newest, stored) = Default::default();
        History { model: Model::new(), random: seed, writes, newest, stored, log }.play();
    }
}

#[test]
fn ended_sets_are_deleted() {
    let mut model = Model::new();
    for _ in 0..12 {
        model.apply(Files { services: vec![tool("tool-a", "v1")], ..Files::default() }, false, false);
        model.settle();
    }
    assert_eq!((model.projects.all().count(), &*model.census()), (9, "tool-a=v1"));
}

#[test]
fn only_what_is_in_the_way_is_removed_first() {
    let all = Vec::from_iter((0..40).map(|number| id(&format!("s{number:02}"))));
    let needs = |wanted: &[PathId]| obstacles(&all, |removed| wanted.iter().all(|it| removed.contains(it)));
    for wanted in [&all[..0], &all[7..8], &all[18..23], &all[..]] {
        assert_eq!(needs(wanted), wanted);
    }
    assert_eq!(needs(&[id("other")]), []);
}
