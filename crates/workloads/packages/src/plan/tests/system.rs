//! Models of the software in a package's pods. A volume is a set of writes, and no acknowledged write may be lost.

use std::collections::{BTreeMap, BTreeSet};

use super::cluster::{Cluster, running};
use crate::plan::installation::Goal;
use crate::plan::{Hook, TaskName, TaskState};

pub(super) type Writes = BTreeSet<u64>;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The leader waits for every pod in its arguments. A follower is ready only while it follows.
    Pair,
    /// Like PostgreSQL: a pair whose clients also commit asynchronously, which does not wait for an absent follower.
    AsyncPair,
    /// The leader continues without absent followers, and the plan has no `caught_up`.
    Mirror,
    /// Like Kafka: there is no leader, and every pod that is in sync gets each write.
    Replicas,
    /// Each write is on one pod, which hands it over before its removal. A pod joins only while the others run.
    Shards,
}

impl Kind {
    pub(super) fn plan(self) -> String {
        let own = match self {
            Self::Pair | Self::AsyncPair => {
                "max = 2\nsynchronous = true\nlead = { command = ['lead'] }\ncaught_up = { command = ['caught_up'] }\n\
                 argv = ['stuck', '{{motto}}', '{{#pods.db}}{{name}} {{/pods.db}}']"
            }
            Self::Mirror => "max = 3\nlead = { command = ['lead'] }\nargv = ['db', '{{motto}}']",
            Self::Replicas => "max = 3\ncaught_up = { command = ['caught_up'] }\nargv = ['db', '{{motto}}']",
            Self::Shards => {
                "max = 3\nbefore_remove = { command = ['hand_over'] }\nafter_remove = { command = ['forget'] }\n\
                 after_ready = { command = ['join', '{{#pods.db}}{{name}} {{/pods.db}}'] }\nargv = ['db', '{{motto}}']"
            }
        };
        let more = match self {
            Self::Pair => "shared_log = true",
            Self::AsyncPair => {
                "health = { command = ['probe'] }\nbefore_switchover = { command = ['has_end'] }"
            }
            _ => "",
        };
        format!(
            "phases = ['db:serial']\n[pod.db]\ncount = '{{{{controllers}}}}'\nmin = 1\ncpus = 0.1\nmem = 32\n\
             ports = ['client']\nvolume = {{ path = '/data', size = 1 }}\nready = {{ tcp = 'client' }}\n{own}\n{more}"
        )
    }

    pub(super) fn has_leader(self) -> bool {
        self.is_pair() || self == Self::Mirror
    }

    pub(super) fn is_pair(self) -> bool {
        matches!(self, Self::Pair | Self::AsyncPair)
    }
}

pub(super) struct System {
    pub kind: Kind,
    pub volumes: BTreeMap<String, Writes>,
    pub acknowledged: Writes,
    /// The user has accepted a loss that has not happened yet.
    pub may_lose: bool,
    /// The volumes that the user has given up, and whether they have to be handed over first.
    pub confirmed: BTreeMap<String, bool>,
    /// Replication is interrupted, and no check has noticed.
    pub is_cut: bool,
    /// The tasks whose last record is the end of a leader, which need not be the latest one.
    saw_end: BTreeSet<TaskName>,
    last_write: u64,
    leader: Option<TaskName>,
    /// The tasks that get new writes, other than the leader.
    in_sync: BTreeSet<TaskName>,
    /// The volumes that have led. They follow another leader only in a task that knows that it is stale.
    former_leaders: BTreeSet<String>,
    /// The tasks that have caught up. They reconnect at once: a crash may lose the asynchronous commits of that moment.
    caught_up: BTreeSet<TaskName>,
    handed_over: BTreeSet<TaskName>,
    launched: BTreeSet<TaskName>,
}

impl System {
    pub(super) fn new(kind: Kind) -> Self {
        Self {
            kind,
            volumes: BTreeMap::new(),
            acknowledged: Writes::new(),
            may_lose: false,
            confirmed: BTreeMap::new(),
            is_cut: false,
            saw_end: BTreeSet::new(),
            last_write: 0,
            leader: None,
            in_sync: BTreeSet::new(),
            former_leaders: BTreeSet::new(),
            caught_up: BTreeSet::new(),
            handed_over: BTreeSet::new(),
            launched: BTreeSet::new(),
        }
    }

    pub(super) fn is_complete(&self, volume: &str) -> bool {
        self.volumes.get(volume).is_some_and(|writes| writes.is_superset(&self.acknowledged))
    }

    /// Takes what has happened in the cluster, and checks the invariants.
    pub(super) fn observe(&mut self, cluster: &Cluster) {
        for (name, writes) in
            Vec::from_iter(self.volumes.extract_if(.., |it, _| !cluster.masters.volumes.contains_key(it)))
        {
            let after_hand_over = self.confirmed.remove(&name);
            assert!(after_hand_over.is_some(), "{name} is destroyed without a confirmation");
            assert!(
                after_hand_over == Some(false) || writes.is_empty(),
                "{name} is destroyed before its hand-over"
            );
            self.former_leaders.remove(&name);
        }
        if cluster.stored.as_ref().is_some_and(|it| it.deletes_all && !it.is_uninstalled()) {
            self.acknowledged.clear();
        }
        cluster.masters.volumes.keys().for_each(|name| _ = self.volumes.entry(name.clone()).or_default());
        let is_kept = self.kind == Kind::Shards || self.volumes.keys().any(|name| self.is_complete(name));
        assert!(is_kept || self.may_lose || self.acknowledged.is_empty(), "no volume has all writes");

        let drops_absent = self.kind != Kind::Pair;
        self.in_sync.retain(|name| {
            cluster
                .tasks
                .get(name)
                .is_some_and(|task| !(drops_absent && task.state == TaskState::Unreachable))
        });
        if self.leader.take_if(|name| !cluster.tasks.contains_key(name)).is_some() {
            self.saw_end.extend(std::mem::take(&mut self.in_sync).into_iter().filter(|_| !self.is_cut));
        }
        for (name, task) in &cluster.tasks {
            let is_stale = task.spec.env.get("POD_DATA").is_none_or(|data| data == "stale");
            if self.launched.insert(name.clone()) && self.kind.has_leader() && !is_stale {
                assert!(self.may_lose || self.is_complete(&task.claim), "{name} is told that it is current");
            }
            if task.has_led && self.leader.is_none() {
                assert!(self.may_lose || self.is_complete(&task.claim), "{name} leads without all writes");
                self.found_on(&task.claim);
                self.former_leaders.insert(task.claim.clone());
                self.leader = Some(name.clone());
            }
        }
        for name in cluster.tasks.keys() {
            if self.kind == Kind::Mirror || (self.kind == Kind::AsyncPair && self.caught_up.contains(name)) {
                self.follow(cluster, name);
            }
        }
    }

    /// The system continues with what this volume has.
    fn found_on(&mut self, volume: &str) {
        self.acknowledged.retain(|write| self.volumes[volume].contains(write));
        self.may_lose = false;
    }

    /// Lets a running task overwrite its volume with that of the leader, or of a task that is in sync.
    pub(super) fn follow(&mut self, cluster: &Cluster, name: &TaskName) {
        let task = &cluster.tasks[name];
        if self.is_cut
            || !matches!(task.state, TaskState::Running { .. })
            || self.leader.as_ref() == Some(name)
        {
            return;
        }
        let knows_it_is_stale = task.spec.env.get("POD_DATA").is_some_and(|data| data == "stale");
        let source = match self.kind {
            Kind::Pair | Kind::AsyncPair
                if self.former_leaders.contains(&task.claim) && !knows_it_is_stale =>
            {
                None
            }
            Kind::Pair | Kind::AsyncPair | Kind::Mirror => self.leader.clone(),
            Kind::Replicas if self.in_sync.is_empty() && (self.may_lose || self.is_complete(&task.claim)) => {
                if is_member(cluster, name) && !self.is_complete(&task.claim) {
                    self.found_on(&task.claim);
                }
                self.is_complete(&task.claim).then(|| name.clone())
            }
            Kind::Replicas => self.in_sync.first().cloned(),
            Kind::Shards => None,
        };
        if let Some(source) = source {
            self.volumes.insert(task.claim.clone(), self.volumes[&cluster.tasks[&source].claim].clone());
            self.former_leaders.remove(&task.claim);
            self.saw_end.remove(name);
            self.in_sync.insert(name.clone());
        }
    }

    pub(super) fn report_readiness(&self, cluster: &mut Cluster) {
        for (name, task) in cluster.tasks.clone().into_iter().filter(|_| self.kind.is_pair()) {
            let ready = Some(self.leader.as_ref() == Some(&name) || self.in_sync.contains(&name));
            if matches!(task.state, TaskState::Running { .. }) && task.state != running(ready) {
                cluster.set(&name, running(ready));
            }
        }
    }

    /// The pods without which the leader of a pair acknowledges nothing.
    fn awaited<'a>(&self, cluster: &'a Cluster) -> Vec<&'a str> {
        let argv = self.leader.iter().filter(|_| self.kind.is_pair()).map(|it| &cluster.tasks[it].spec.argv);
        argv.flat_map(|argv| argv[2].split_whitespace()).collect()
    }

    /// A client writes, if the system accepts that now. `choice` selects a shard, or an asynchronous commit.
    pub(super) fn write(&mut self, cluster: &Cluster, choice: usize) -> bool {
        let mut targets =
            Vec::from_iter(self.leader.iter().chain(self.in_sync.iter().filter(|_| !self.is_cut)));
        let is_accepted = match self.kind {
            Kind::AsyncPair if choice % 2 == 1 => true,
            Kind::Pair | Kind::AsyncPair | Kind::Mirror => {
                self.awaited(cluster).iter().all(|pod| targets.iter().any(|it| it.pod.to_string() == *pod))
            }
            Kind::Replicas => {
                let members =
                    cluster.stored.iter().flat_map(|it| it.pods.values()).filter(|it| it.is_member());
                targets.len() >= members.count().min(2) && targets.iter().any(|it| is_member(cluster, it))
            }
            Kind::Shards => {
                let open = Vec::from_iter(self.open_shards(cluster));
                targets.extend(open.get(choice % open.len().max(1)));
                true
            }
        };
        if is_accepted && !targets.is_empty() {
            let claims = Vec::from_iter(targets.into_iter().map(|name| cluster.tasks[name].claim.clone()));
            self.last_write += 1;
            self.acknowledged.insert(self.last_write);
            claims.into_iter().for_each(|it| _ = self.volumes.entry(it).or_default().insert(self.last_write));
            return true;
        }
        false
    }

    fn open_shards<'a>(&self, cluster: &'a Cluster) -> impl Iterator<Item = &'a TaskName> {
        let ready = cluster.tasks.iter().filter(|(_, task)| task.state == running(Some(true)));
        ready.map(|(name, _)| name).filter(|it| is_member(cluster, it) && !self.handed_over.contains(it))
    }

    /// Does the work of a hook, and returns whether it succeeds.
    pub(super) fn run(&mut self, cluster: &Cluster, hook: &Hook) -> bool {
        let name = &hook.id.task;
        let Some(task) = cluster.tasks.get(name) else { return false };
        match &*hook.argv[0] {
            "caught_up" => {
                let is_awaited = self.awaited(cluster).contains(&&*name.pod.to_string());
                let succeeds =
                    !self.is_cut && self.in_sync.contains(name) && (!self.kind.is_pair() || is_awaited);
                self.caught_up.extend(succeeds.then(|| name.clone()));
                succeeds
            }
            "has_end" => self.saw_end.contains(name),
            "join" => hook.argv[1].split_whitespace().all(|pod| {
                let (id, installation) = (super::id(pod), cluster.installed());
                let volume = installation.pods.get(&id).map(|it| installation.claim(&id, it.incarnation));
                volume.and_then(|it| self.volumes.get(&it)).is_none_or(Writes::is_empty)
                    || cluster.tasks.keys().any(|other| other.pod == id)
            }),
            "hand_over" => {
                let heir = self.open_shards(cluster).find(|other| other.pod != name.pod);
                let Some(heir) = heir.map(|it| cluster.tasks[it].claim.clone()) else { return false };
                let writes = self.volumes.insert(task.claim.clone(), Writes::new()).unwrap_or_default();
                self.volumes.entry(heir).or_default().extend(writes);
                self.handed_over.insert(name.clone());
                true
            }
            _ => true,
        }
    }

    /// Checks that the pods of a settled installation serve every acknowledged write.
    pub(super) fn check_served(&self, cluster: &Cluster) {
        let mut volumes = cluster.tasks.values().map(|task| &task.claim);
        if self.kind == Kind::Shards {
            let served = Writes::from_iter(volumes.flat_map(|name| &self.volumes[name]).copied());
            assert!(served.is_superset(&self.acknowledged), "writes are on a volume that no pod serves");
        } else {
            assert!(
                volumes.all(|name| self.is_complete(name)),
                "a pod of a settled installation lacks writes"
            );
        }
    }
}

/// Whether this is the task of a pod that is meant to run.
fn is_member(cluster: &Cluster, name: &TaskName) -> bool {
    let pod = cluster.stored.as_ref().and_then(|installation| installation.pods.get(&name.pod));
    pod.is_some_and(|pod| pod.goal == Goal::Run && pod.epoch == name.epoch)
}
