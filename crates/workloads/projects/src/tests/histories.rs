//! Random histories of releases, renames, updates, rollbacks, cancellations, removals, revoked grants, failovers and restores.
//! They also fall between the planning of a step and its writes. No client takes part after a submission.
//! `PROFFER_PROJECT_SEEDS=0..1000` selects other histories.
//!
//! 1. The daemon deploys only the newest accepted write, so a removed project stays removed.
//! 2. A migration runs at most once, and its services are deployed only after it has succeeded.
//! 3. Migrations never overlap, the volume never has two writers, and it is never deleted. The model checks these.
//! 4. No service is left stopped.
//! 5. After any history, a working release is deployed completely.
//! 6. Every definition gets the secret of its own revision, or one that a user has stored. Only a release overwrites that one.
//! 7. Nothing is deployed or pruned for an author without grants, and pruning kills no migration.

use std::collections::BTreeSet;

use proffer_marathon::project::{Prune, Step};

use super::model::{KEY, Model, app, cmd, id, key_of, migrate, shop, spec, with_key};

struct History {
    model: Model,
    random: u64,
    /// The number of the newest accepted write. Every command of a release ends with it.
    newest: usize,
    /// Whether that is a release with a migration.
    migrates: bool,
    /// The commands of the release that it restores, if it is a rollback.
    restored: BTreeSet<String>,
    /// The secret's value, if a user has stored one since the last release.
    put: Option<String>,
    log: Vec<String>,
}

impl Drop for History {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}\n{:?}", self.log.join("\n"), self.model.status());
        }
    }
}

impl History {
    fn below(&mut self, bound: usize) -> usize {
        below(&mut self.random, bound)
    }

    fn accept(&mut self, what: &str) {
        self.newest += 1;
        self.restored.clear();
        self.log.push(format!("{}: {what}, at {} with {:?}", self.newest, self.model.census(), self.sizes()));
    }

    fn sizes(&self) -> Vec<(String, u32)> {
        let all = self.model.desired.tree().services().values();
        all.map(|it| (it.id().name().into(), it.spec.instances())).collect()
    }

    /// Returns the name of its database.
    fn release(&mut self, may_fail: bool) -> &'static str {
        let (db, job) = (["db1", "db2", "db3"][self.below(3)], ["migrate", "upgrade"][self.below(2)]);
        let cmds = [(); 3].map(|()| {
            format!("{}-{}", if may_fail && self.below(5) == 0 { "bad" } else { "good" }, self.newest + 1)
        });
        let key = format!("key{}", self.below(4));
        let mut steps = vec![
            Step::Deploy(vec![with_key(app(db, &cmds[0]), &key)]),
            Step::Deploy(vec![with_key(app("web", &cmds[2]), &key)]),
        ];
        let prune = [Prune::Never, Prune::AtOnce, Prune::WhenHealthy][self.below(3)];
        let (position, replaces) = (self.below(3), self.below(3) == 0);
        self.migrates = position < 2;
        if self.migrates {
            steps.insert(position, migrate(job, &cmds[1]));
        }
        self.accept(&format!(
            "release {db} {cmds:?}, {job} at {position}, replaces {replaces}, {key}, {prune:?}"
        ));
        (self.model.is_revoked, self.put) = (false, None);
        self.model.submit(steps, replaces, prune, None);
        db
    }

    fn act_as_user(&mut self) {
        let name = ["db1", "db2", "db3", "web"][self.below(4)];
        match self.below(15) {
            0 | 1 => {
                self.accept("update");
                let key = self.model.desired.tree().get(&id("web")).and_then(|it| key_of(&it.spec));
                let web = key.into_iter().fold(app("web", "manual"), |app, key| with_key(app, key));
                self.model.put(spec(&web));
            }
            2 if self.model.desired.tree().group(&shop()).is_some() => {
                self.accept("remove");
                self.model.remove_group();
            }
            8 | 9 if self.put.is_none() && self.model.desired.tree().group(&shop()).is_some() => {
                let Some(release) = self.model.roll_back() else { return };
                self.accept("roll back");
                (self.migrates, self.model.is_revoked) = (false, false);
                let jobs = release.jobs.iter().map(|(job, _)| serde_json::json!(job)["run"]["cmd"].take());
                self.restored.extend(jobs.filter_map(|it| it.as_str().map(str::to_owned)));
                self.restored.extend(release.services.iter().map(|it| cmd(&it.spec).into()));
            }
            10 => {
                self.log.push("revoke".into());
                self.model.is_revoked = true;
            }
            11 if self.model.projects.get(&shop()).is_some_and(|it| it.secrets.unpublished.is_empty()) => {
                let value = self.put.insert(format!("put{}", self.log.len()));
                self.log.push(value.clone());
                self.model.secrets.insert(KEY.into(), value.clone());
            }
            3 if !self.model.projects.of_job("shop.migrate", |_| true).is_empty()
                && !self.model.status().to_prune.contains("shop.migrate") =>
            {
                self.accept("remove the job");
                self.model.remove_job("shop.migrate");
            }
            4 => {
                self.accept("restore");
                self.model.generation += 1;
            }
            5..=7 if self.model.desired.is_failing(&id(name)) => {
                self.log.push(format!("cancel {name}"));
                self.model.cancel(name);
            }
            _ => _ = self.release(true),
        }
    }

    fn definitions(&self) -> BTreeSet<(String, String)> {
        let all =
            self.model.desired.tree().services().values().map(|it| &it.spec).chain(self.model.jobs.specs());
        all.map(|it| (it.id().name().into(), cmd(it).into())).collect()
    }

    fn run_project(&mut self) {
        let before = self.definitions();
        self.model.run_project();
        assert!(!self.model.is_revoked || self.definitions() == before, "property 7");
        assert!(self.put.iter().all(|it| *it == self.model.secrets[KEY]), "property 6");
        for (name, cmd) in &self.definitions() - &before {
            let is_newest = cmd.ends_with(&format!("-{}", self.newest)) || self.restored.contains(&cmd);
            assert!(is_newest, "property 1: {name} became {cmd}");
            if name == "web" && self.migrates {
                assert_eq!(
                    self.model.migrations.last(),
                    Some(&format!("good-{}", self.newest)),
                    "property 2"
                );
                assert!(self.model.jobs.all().all(|it| it.active.is_empty()), "property 2");
            }
        }
    }

    fn play(&mut self) {
        for _ in 0..12 {
            self.act_as_user();
            let longest = [8, 30, 120][self.below(3)];
            for _ in 0..self.below(longest) {
                match self.below(20) {
                    0 => self.model.fail_over(),
                    1 => self.model.end_migration(),
                    2..=5 => self.model.run_agent(),
                    6..=11 => self.model.run_services(),
                    _ => self.run_project(),
                }
            }
        }
        self.model.settle();
        let writers = Vec::from_iter(self.sizes().into_iter().filter(|(name, _)| name != "web"));
        assert!(writers.is_empty() || writers.iter().any(|(_, size)| *size > 0), "property 4: {writers:?}");
        let web = self.model.desired.tree().get(&id("web")).map(|it| &it.spec);
        if let Some((web, key)) = web.and_then(|it| Some((it, key_of(it)?))) {
            let given = self.model.key_for(web);
            assert!(given == key || given.starts_with("put"), "property 6: {key} is {given}");
        }
        let db = self.release(false);
        self.model.settle();
        assert_eq!(self.model.census(), format!("{db}=good-{0} web=good-{0}", self.newest), "property 5");
        assert!(self.model.projects.get(&shop()).unwrap().is_settled(), "property 5");
        assert_eq!(
            BTreeSet::from_iter(&self.model.migrations).len(),
            self.model.migrations.len(),
            "property 2"
        );
    }
}

#[allow(clippy::disallowed_methods, reason = "the variable only selects seeds")]
pub(super) fn seeds() -> std::ops::Range<u64> {
    let seeds = std::env::var("PROFFER_PROJECT_SEEDS").unwrap_or_else(|_| "0..100".into());
    let (from, to) = seeds.split_once("..").expect("FROM..TO");
    from.parse().unwrap()..to.parse().unwrap()
}

pub(super) fn below(random: &mut u64, bound: usize) -> usize {
    *random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
    (*random >> 33) as usize % bound
}

#[test]
fn random_histories_keep_the_properties() {
    for seed in seeds() {
        let log = vec![format!("of a project, seed {seed}: its commands were")];
        History {
            model: Model::new(),
            random: seed,
            newest: 0,
            migrates: false,
            restored: BTreeSet::new(),
            put: None,
            log,
        }
        .play();
    }
}
