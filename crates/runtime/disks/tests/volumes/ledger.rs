//! What is made, kept and deleted on an ordinary disk.

use std::fs;
use std::os::unix::fs::symlink;

use proffer_disks::volumes::{Access, Error, Store, Transfer};
use proffer_types::Role;
use proffer_types::volume::VolumeCondition::{Deleted, Failed, Incomplete, Missing, Ready};
use proffer_types::volume::VolumeGoal::{Create, Destroy, Keep, Restore};
use proffer_types::volume::{VolumeInfo, VolumeRecord};
use tempfile::TempDir;

use super::{Agent, names, volume};

/// An agent with the volume db/pg, which has a file.
fn filled() -> (TempDir, Agent, VolumeInfo) {
    let (work, pg) = (tempfile::tempdir().unwrap(), volume("db/pg", 1));
    let mut agent = Agent::start(work.path(), &[]);
    assert_eq!(agent.tell(&[(&pg, Create)]), [(1, Ready)]);
    assert_eq!(names(&agent.data(&pg)), [""; 0]);
    fs::write(agent.data(&pg).join("rows"), [1; 100_000]).unwrap();
    (work, agent, pg)
}

#[test]
fn only_a_destroy_of_the_same_volume_deletes_it() {
    let (work, agent, pg) = filled();
    drop(agent);
    let mut agent = Agent::start(work.path(), &[]);
    assert_eq!(agent.tell(&[]), [(1, Ready)]);
    assert_eq!(agent.reported[0].info, pg, "adoption needs all of it");
    let (later, foreign) = (volume("db/pg", 2), volume("web/pg", 1));
    assert_eq!(
        agent.tell(&[(&later, Destroy), (&foreign, Destroy)]),
        [(2, Deleted), (1, Deleted), (1, Ready)]
    );

    agent.in_use = true;
    assert_eq!(agent.tell(&[(&pg, Destroy)]), []);
    assert!(agent.data(&pg).join("rows").exists());
    agent.in_use = false;
    assert_eq!(agent.settle(), [(1, Deleted)]);
    assert_eq!(names(&Store::in_work_dir(work.path())), [""; 0]);
}

#[test]
fn a_forgotten_volume_is_never_replaced() {
    let (_work, mut agent, pg) = filled();
    let later = volume("db/pg", 2);
    assert_eq!(agent.tell(&[(&later, Create)]), [(2, Failed), (1, Ready)]);
    agent.refuses(&later, "earlier volume");
    assert!(!agent.data(&later).exists());
    assert_eq!(agent.tell(&[(&later, Create), (&pg, Destroy)]), [(2, Ready), (1, Deleted)]);
}

#[test]
fn a_directory_that_was_deleted_by_hand_is_not_made_again() {
    for whole in [false, true] {
        let (work, mut agent, pg) = filled();
        let data = agent.data(&pg);
        let (dir, aside) = (if whole { data.parent().unwrap() } else { &data }, work.path().join("aside"));
        fs::rename(dir, &aside).unwrap();
        assert_eq!(agent.tick(), [(1, Missing)]);
        // The masters have not heard yet that it was made.
        assert_eq!(agent.tell(&[(&pg, Create)]), [(1, Missing)]);
        agent.refuses(&pg, "directory is gone");
        assert!(!data.exists());
        fs::rename(&aside, dir).unwrap();
        assert_eq!((agent.tick(), agent.access(&pg)), (vec![(1, Ready)], Access::Ready));
        fs::remove_dir_all(dir).unwrap();
        agent.tick();
        assert_eq!(agent.tell(&[(&pg, Destroy)]), [(1, Deleted)]);
        assert_eq!(names(&Store::in_work_dir(work.path())), [""; 0]);
    }
}

#[test]
fn a_volume_with_a_damaged_record_is_kept_until_it_is_destroyed() {
    let (_work, mut agent, pg) = filled();
    fs::write(agent.data(&pg).with_file_name("volume.json"), "{").unwrap();
    assert_eq!(agent.tick(), [(1, Missing)]);
    agent.refuses(&pg, "volume.json");
    assert_eq!(agent.tell(&[(&volume("db/pg", 2), Create)]), [(2, Failed)]);
    assert_eq!(agent.tell(&[(&pg, Destroy)]), [(1, Deleted)]);
    assert!(!agent.data(&pg).exists());
}

#[test]
fn links_in_a_volume_are_not_followed() {
    let (work, mut agent, pg) = filled();
    let outside = work.path().join("outside");
    fs::create_dir(&outside).and_then(|()| fs::write(outside.join("kept"), [1; 1 << 20])).unwrap();
    symlink(&outside, agent.data(&pg).join("link")).unwrap();
    agent.store.measure();
    agent.tick();
    let used = agent.reported[0].used_bytes.unwrap();
    assert!((100_000..200_000).contains(&used), "{used}");
    assert_eq!(agent.tell(&[(&pg, Destroy)]), [(1, Deleted)]);
    assert!(outside.join("kept").exists());
}

#[test]
fn a_volume_grows_and_never_shrinks() {
    let (work, mut agent, pg) = filled();
    agent.tell(&[(&VolumeInfo { bytes: 8 << 20, ..pg.clone() }, Keep)]);
    let mut agent = Agent::start(work.path(), &[]);
    agent.tell(&[(&pg, Keep)]);
    assert_eq!((agent.reported[0].info.bytes, agent.access(&pg)), (8 << 20, Access::Ready));
}

#[test]
fn an_exclusive_volume_has_one_user_of_its_own_role() {
    let (_work, mut agent, pg) = filled();
    let shared = VolumeInfo { shared: true, ..volume("db/files", 2) };
    agent.tell(&[(&pg, Keep), (&shared, Create)]);
    assert!(matches!(
        agent.ledger.access(&pg.name, &Role::new("db/sub").unwrap(), false),
        Access::Refused(_)
    ));
    agent.ledger.on_session_lost();
    assert_eq!(agent.access(&pg), Access::Ready);
    agent.in_use = true;
    assert!(matches!(agent.access(&pg), Access::Wait(_)));
    assert_eq!(agent.access(&shared), Access::Ready);
}

#[test]
fn a_volume_that_is_being_made_is_not_reported_as_deleted() {
    let (work, pg) = (tempfile::tempdir().unwrap(), volume("db/pg", 1));
    let mut agent = Agent::start(work.path(), &[]);
    agent.tell(&[]);
    agent.ledger.on_records(vec![VolumeRecord { info: pg.clone(), goal: Create }]);
    let job = agent.ledger.next_job(|_| false).unwrap();
    assert_eq!(agent.tell(&[(&pg, Destroy)]), []);
    agent.ledger.on_done(agent.store.run(&job));
    assert_eq!(agent.settle(), [(1, Deleted)]);
    assert!(!agent.data(&pg).exists());
}

#[test]
fn a_backup_holds_off_tasks_and_deletion() {
    let (_work, mut agent, pg) = filled();
    assert!(matches!(agent.ledger.begin(pg.key(), Transfer::Backup, true), Err(Access::Refused(_))));
    assert_eq!(agent.ledger.begin(pg.key(), Transfer::LiveBackup, true), Ok(pg.clone()));
    assert_eq!(agent.access(&pg), Access::Ready);
    agent.ledger.end(&pg.name);
    assert_eq!(agent.ledger.begin(pg.key(), Transfer::Backup, false), Ok(pg.clone()));
    assert!(matches!(agent.access(&pg), Access::Wait(_)));
    assert_eq!(agent.tell(&[(&pg, Destroy)]), []);
    agent.ledger.end(&pg.name);
    assert_eq!(agent.settle(), [(1, Deleted)]);
}

#[test]
fn a_restore_is_whole_or_absent_and_replaces_no_data() {
    let (work, mut agent, pg) = filled();
    assert!(matches!(agent.store.stage(&pg), Err(Error::NotEmpty)));
    let copy = volume("db/copy", 2);
    let records = [(&pg, Keep), (&copy, Restore)];
    let put = |work: &TempDir| {
        let volumes = Store::in_work_dir(work.path());
        let staged = names(&volumes).into_iter().find(|name| name.starts_with(".new-")).unwrap();
        fs::write(volumes.join(staged).join("data/restored"), "x").unwrap();
    };
    // The agent crashes.
    std::mem::forget(agent.store.stage(&copy).unwrap());
    put(&work);
    assert_eq!(agent.tell(&records), [(1, Ready), (2, Incomplete)]);
    let mut agent = Agent::start(work.path(), &[]);
    assert_eq!(agent.tell(&records), [(1, Ready), (2, Incomplete)]);
    assert_eq!(names(&Store::in_work_dir(work.path())).len(), 1);
    agent.refuses(&copy, "proffer volume restore");

    agent.store.stage(&copy).unwrap().commit().unwrap();
    assert_eq!(agent.tick(), [(1, Ready), (2, Ready)]);
    // It is empty, so it can be restored again, unless it gets a file meanwhile.
    let staged = agent.store.stage(&copy).unwrap();
    fs::write(agent.data(&copy).join("late"), "x").unwrap();
    assert!(matches!(staged.commit(), Err(Error::NotEmpty)));
    fs::remove_file(agent.data(&copy).join("late")).unwrap();
    let staged = agent.store.stage(&copy).unwrap();
    put(&work);
    staged.commit().unwrap();
    assert_eq!(names(&agent.data(&copy)), ["restored"]);
}
