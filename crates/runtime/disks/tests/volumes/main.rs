//! The ledger with a real store, as an agent connects them.

mod disks;
mod ledger;

use std::fs;
use std::path::{Path, PathBuf};

use proffer_disks::volumes::{Access, ExtraDisk, Ledger, Store};
use proffer_types::volume::{VolumeCondition, VolumeGoal, VolumeInfo, VolumeRecord, VolumeReport};

struct Agent {
    ledger: Ledger,
    store: Store,
    /// Whether a container has the volumes.
    in_use: bool,
    reported: Vec<VolumeReport>,
}

fn volume(name: &str, uid: u64) -> VolumeInfo {
    let labels = [("service".to_owned(), "pg".to_owned())].into();
    VolumeInfo {
        name: name.parse().unwrap(),
        uid,
        bytes: 4 << 20,
        disk: String::new(),
        shared: false,
        labels,
    }
}

fn names(dir: &Path) -> Vec<String> {
    fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().file_name().into_string().unwrap()).collect()
}

impl Agent {
    fn start(work_dir: &Path, disks: &[ExtraDisk]) -> Self {
        let store = Store::new(work_dir, disks);
        assert!(store.tidy().is_empty());
        Self { ledger: Ledger::default(), store, in_use: false, reported: Vec::new() }
    }

    fn tell(&mut self, records: &[(&VolumeInfo, VolumeGoal)]) -> Vec<(u64, VolumeCondition)> {
        let record =
            |(info, goal): &(&VolumeInfo, VolumeGoal)| VolumeRecord { info: (*info).clone(), goal: *goal };
        self.ledger.on_records(records.iter().map(record).collect());
        self.settle()
    }

    fn tick(&mut self) -> Vec<(u64, VolumeCondition)> {
        self.ledger.on_tick();
        self.settle()
    }

    /// Does all jobs, and returns the uids and conditions of the latest report.
    fn settle(&mut self) -> Vec<(u64, VolumeCondition)> {
        for jobs in 0.. {
            assert!(jobs < 10, "the ledger does not come to rest");
            let Some(job) = self.ledger.next_job(|_| self.in_use) else { break };
            self.ledger.on_done(self.store.run(&job));
        }
        self.reported = self.ledger.take_report().unwrap_or_else(|| self.reported.clone());
        self.reported.iter().map(|report| (report.info.uid, report.condition)).collect()
    }

    fn data(&self, volume: &VolumeInfo) -> PathBuf {
        self.store.data_dir(volume).unwrap()
    }

    fn access(&self, volume: &VolumeInfo) -> Access {
        self.ledger.access(&volume.name, volume.name.role(), self.in_use)
    }

    #[track_caller]
    fn refuses(&self, volume: &VolumeInfo, words: &str) {
        let access = self.access(volume);
        assert!(matches!(&access, Access::Refused(why) if why.contains(words)), "{access:?}");
    }
}
