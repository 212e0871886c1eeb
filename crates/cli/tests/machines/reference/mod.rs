//! The site of `docs/site.md` under faults, as its visitors see it. `cargo xtask site` sets the variables for a long run.

mod alerts;
mod database;
mod disks;
mod encryption;
pub(crate) mod faults;
mod growth;
mod guestbook;
mod restore;
mod verdict;
mod visitors;
mod workload;

use std::collections::BTreeSet;
use std::env::var;
use std::time::{Duration, Instant};

use serde_json::json;

use self::faults::{Kind, Round};
use self::verdict::Verdict;
use self::visitors::Visitors;
use crate::operator::Operator;
use crate::site::site;

const PAGE: &str = include_str!("../../../../../docs/site.md");
const HOSTS: [&str; 3] = ["host-1", "host-2", "host-3"];

#[test]
fn three_machines_recover_and_lose_no_row() {
    let number = |name| var(name).ok().map(|text| text.parse::<u64>().expect(name));
    let length = number("PROFFER_SITE_MINUTES").map(Duration::from_mins);
    let seed = number("PROFFER_SITE_SEED").unwrap_or(1);
    let only = var("PROFFER_SITE_ONLY").ok();
    let Some(site) = site("three_machines_recover_and_lose_no_row", HOSTS) else {
        return assert!(length.is_none(), "this machine cannot run the site");
    };
    site.use_given_programs();
    let _disks = length.map(|_| disks::Disks::attach(&site));
    let mut operator = Operator::new(&site, PAGE);
    operator.on(HOSTS[0], workload::NEW_CERTIFICATE);
    let (alerts, url) = alerts::Alerts::start(&site);
    operator.fill("https://hooks.slack.com/services/…", &url);
    for heading in ["Machines", "Teams", "Certificate", "Backups and alerts"] {
        operator.follow(heading, 1);
    }
    assert_eq!(operator.not_followed(), BTreeSet::new());
    workload::create(&operator);
    if let Ok(storage) = var("PROFFER_SITE_IMAGES") {
        return database::run(&site, &operator, &storage, length.unwrap_or_default(), seed, only.as_deref());
    }
    let kind = |name: &str| serde_json::from_value::<Kind>(json!(name)).expect("--only");
    let only = only.map(|names| Vec::from_iter(names.split(',').map(kind)));
    workload::check_setup(&operator);
    workload::await_recovery(&operator);

    let mut guestbook =
        var("PROFFER_SITE_LAYOUT").ok().map(|layout| guestbook::Guestbook::deploy(&operator, &layout));
    workload::start_backlog(&operator);
    let visitors = Visitors::start(&site);
    let (began, mut verdict) = (Instant::now(), Verdict::default());
    let mut unreported = Vec::new();
    let short = [Round {
        number: 1,
        kind: Kind::Reboot,
        machine: workload::database_machine(&operator),
        overlap: None,
    }];
    let rounds: Box<dyn Iterator<Item = Round>> = match length {
        Some(Duration::ZERO) => Box::new(std::iter::empty()),
        Some(length) => Box::new(
            faults::schedule(seed)
                .take_while(move |it| it.number <= Kind::ALL.len() || began.elapsed() < length)
                .filter(move |it| only.as_ref().is_none_or(|kinds| kinds.contains(&it.kind))),
        ),
        None => Box::new(short.into_iter()),
    };
    for mut round in rounds {
        let host = HOSTS[round.machine];
        if round.kind == Kind::Shutdown && !workload::has_instances_without(&operator, host, host, 1) {
            round.kind = Kind::ShutdownOfAllInstances;
        }
        println!("{} s: {round:?}", began.elapsed().as_secs());
        let start = Instant::now();
        let full_size = round.run(&site, &operator);
        workload::await_recovery(&operator);
        verdict.add(round.kind, start, full_size, &visitors.take_failures());
        // A short run has no time to wait for the ends of problems.
        unreported.extend(length.and_then(|_| alerts.check(round, start, visitors.take_stall())));
        if let Some(guestbook) = &mut guestbook {
            guestbook.check_and_sign(&operator);
        }
    }
    let (served, rows) = visitors.stop();
    workload::stop_backlog(&operator);
    workload::check_results(&operator, &rows);
    let Some(length) = length else { return };

    let idle = growth::during(&operator, || std::thread::sleep(length / 10));
    let churn = growth::of_peaks(&operator, number("PROFFER_SITE_CHURN").unwrap_or(0) as usize);
    let missed = Vec::from_iter(verdict.missed().chain(unreported).chain(growth::excessive(&idle, &churn)));
    println!(
        "{}",
        json!({
            "name": "site", "seed": seed, "seconds": began.elapsed().as_secs(), "served": served, "rows": rows.len(),
            "events": verdict, "growth": {"churn": churn, "idle": idle}, "missed": missed,
        })
    );
    assert!(missed.is_empty(), "{missed:#?}");
}
