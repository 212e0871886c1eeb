use std::collections::{BTreeMap, BTreeSet};

use proffer_records::problem::{Destination, Format, Problem, Severity, kind};
use proffer_records::{Happening, HistoryEntry};
use proffer_simulate::Rng;

use super::history::{CLASS_MAX, Histories, Item, RETENTION_MS};
use super::render::{self, Origin};
use super::subscriber::{AFTER_MS, EFFECTS_END_MS, Message, Subscriber};
use super::tracker::{HOLD_MAX_MS, Tracker};
use crate::store::encode;

const START_MS: u64 = 1_800_000_000_000;
const STEP_MS: u64 = 2_000;

fn machine(host: &str) -> Problem {
    Problem::new(kind::AGENT_UNREACHABLE, host, Severity::Critical, format!("{host} is unreachable"))
        .on(Some(host))
}

fn service(id: &str, severity: Severity, host: Option<&str>) -> Problem {
    Problem::new(kind::SERVICE_UNHEALTHY, id, severity, id.into()).of(id.split('/').nth(1).unwrap()).on(host)
}

fn subscriber(role: Option<&str>) -> Subscriber {
    let mut it = Subscriber::default();
    it.destination.role = role.map(Into::into);
    it
}

/// The second and the objects that began and ended, for each message in an hour.
fn messages(role: Option<&str>, found: impl Fn(u64) -> Vec<Problem>) -> Vec<(u64, String)> {
    let (mut tracker, mut it, mut all) = (Tracker::default(), subscriber(role), Vec::new());
    for second in (0..3_600).step_by(2) {
        tracker.update(found(second), START_MS + second * 1_000);
        it.review(&tracker, START_MS + second * 1_000);
        all.extend(it.outbox.pop_front().map(|Message { started, ended, .. }| {
            let started = started.iter().map(|it| format!("+{}", it.object));
            (
                second,
                Vec::from_iter(started.chain(ended.iter().map(|it| format!("-{}", it.0.object)))).join(" "),
            )
        }));
    }
    all
}

#[test]
fn a_dead_machine_gives_one_message_and_its_return_another() {
    let found = |second| {
        let all = [
            (
                0..600,
                Problem::new(kind::MASTER_UNREACHABLE, "m", Severity::Warning, String::new()).on(Some("h")),
            ),
            (10..604, machine("h")),
            (10..24, service("/eng/web", Severity::Warning, Some("h"))),
            (10..616, service("/eng/db", Severity::Critical, Some("h"))),
            (76..680, service("/ads/late", Severity::Warning, Some("h"))),
        ];
        all.into_iter().filter(|(during, _)| during.contains(&second)).map(|(_, it)| it).collect()
    };
    let texts = |role| {
        Vec::from_iter(messages(role, found).into_iter().map(|(second, text)| format!("{second} {text}")))
    };
    assert_eq!(texts(None), ["40 +h +/eng/db +m", "636 -h -/eng/db -m", "700 -/ads/late"]);
    assert_eq!(texts(Some("eng")), ["50 +/eng/db", "636 -/eng/db"]);
}

#[test]
fn flapping_is_damped_and_notices_are_not_sent() {
    for (period, down) in [(30, 4), (60, 30), (120, 50), (200, 60)] {
        let found = |second| {
            Vec::from_iter(
                (second < 3_000 && second % period < down)
                    .then(|| service("/eng/web", Severity::Critical, None)),
            )
        };
        let all = messages(None, found);
        assert!((2..=8).contains(&all.len()) && all.last().unwrap().1 == "-/eng/web", "{period}: {all:?}");
    }
    assert_eq!(messages(None, |_| vec![service("/eng/web", Severity::Notice, None)]), []);
}

#[test]
fn a_warning_that_becomes_critical_is_sent_again() {
    let found = |second| {
        vec![service("/eng/web", if second < 100 { Severity::Warning } else { Severity::Critical }, None)]
    };
    assert_eq!(messages(None, found), [(40, "+/eng/web".into()), (140, "+/eng/web".into())]);
}

#[test]
fn an_outage_ends_when_only_a_warning_is_left() {
    let found = |second| {
        let severity = if second < 100 { Severity::Critical } else { Severity::Warning };
        Vec::from_iter((second < 300).then(|| service("/eng/web", severity, None)))
    };
    let expected = [(40, "+/eng/web"), (120, "+/eng/web -/eng/web"), (340, "-/eng/web")];
    assert_eq!(messages(None, found), expected.map(|(second, text)| (second, text.into())));
}

#[test]
fn a_short_problem_does_not_come_along_with_an_unrelated_one() {
    let found = |second| {
        let blip = (20..50).contains(&second).then(|| service("/ads/blip", Severity::Critical, None));
        Vec::from_iter(blip.into_iter().chain([service("/eng/web", Severity::Critical, None)]))
    };
    assert_eq!(messages(None, found), [(40, "+/eng/web".into())]);
}

/// A destination's reader, and whether its server is up.
struct Reader {
    subscriber: Subscriber,
    /// What the store has.
    stored: Vec<u8>,
    believes: BTreeMap<String, Severity>,
    up_since_ms: Option<u64>,
}

#[test]
fn random_histories_tell_each_destination_what_lasts_and_what_has_ended() {
    let hosts = [None, Some("h1"), Some("h2")];
    for seed in 0..60 {
        let (mut rng, mut tracker, mut stored) = (Rng(seed), Tracker::default(), encode(&Tracker::default()));
        let mut readers = [None, Some("eng"), Some("ads")].map(subscriber).map(|subscriber| Reader {
            stored: encode(&subscriber),
            subscriber,
            believes: BTreeMap::new(),
            up_since_ms: Some(START_MS),
        });
        // With the time since which each has had its severity.
        let mut truth = BTreeMap::<String, (Problem, u64)>::new();
        let mut seen = BTreeSet::new();
        for step in 0..1_500 {
            let (now, is_calm) =
                (START_MS + step * STEP_MS, step >= 1_500 - (HOLD_MAX_MS + EFFECTS_END_MS) / STEP_MS - 60);
            if !is_calm && rng.below(12) == 0 {
                let severity =
                    [Severity::Notice, Severity::Warning, Severity::Critical][rng.below(3) as usize];
                let problem = match rng.below(7) as usize {
                    at @ 0..2 => machine(hosts[at + 1].unwrap()),
                    at => service(&format!("/{}/{at}", ["eng", "ads"][at % 2]), severity, hosts[at % 3]),
                };
                if truth.remove(&problem.key()).is_none() || rng.below(3) == 0 {
                    seen.extend((problem.severity > Severity::Notice).then(|| problem.key()));
                    truth.insert(problem.key(), (problem, now));
                }
            }
            if rng.below(100) == 0 {
                tracker = serde_json::from_slice(&stored).unwrap();
                readers.iter_mut().for_each(|it| it.subscriber = serde_json::from_slice(&it.stored).unwrap());
            }
            if tracker.update(truth.values().map(|it| it.0.clone()).collect(), now).is_some() {
                stored = encode(&tracker);
            }
            for reader in &mut readers {
                if rng.below(150) == 0 || (is_calm && reader.up_since_ms.is_none()) {
                    reader.up_since_ms =
                        (is_calm || reader.up_since_ms.is_none()).then(|| reader.up_since_ms.unwrap_or(now));
                }
                let mut is_changed = reader.subscriber.review(&tracker, now);
                while reader.up_since_ms.is_some()
                    && let Some(message) = reader.subscriber.outbox.pop_front()
                {
                    is_changed = true;
                    for it in message.started.iter().chain(message.ended.iter().map(|it| &it.0)) {
                        let role = &reader.subscriber.destination.role;
                        assert!(
                            seen.contains(&it.key()) && (role.is_none() || *role == it.role),
                            "seed {seed}: {it:?}"
                        );
                    }
                    for (it, _) in &message.ended {
                        let lasts = truth.get(&it.key()).is_some_and(|now| now.0.severity >= it.severity);
                        assert!(message.at_ms < now || !lasts, "seed {seed}: {it:?} lasts");
                        reader.believes.remove(&it.key());
                    }
                    reader.believes.extend(message.started.iter().map(|it| (it.key(), it.severity)));
                }
                if is_changed {
                    reader.stored = encode(&reader.subscriber);
                }
                let Some(up_ms) = reader.up_since_ms else { continue };
                for (key, (it, since_ms)) in &truth {
                    let role = &reader.subscriber.destination.role;
                    if it.severity == Severity::Notice
                        || now < up_ms.max(since_ms + AFTER_MS) + STEP_MS
                        || (role.is_some() && *role != it.role)
                    {
                        continue;
                    }
                    let is_effect =
                        it.severity == Severity::Warning && role.is_none() && it.machine.is_some();
                    let is_known = reader.believes.get(key) >= Some(&it.severity)
                        || (is_effect && reader.subscriber.told.contains_key(key));
                    assert!(is_known, "seed {seed}, step {step}: {it:?}");
                }
            }
        }
        for reader in readers {
            // Only a warning waits for the end of its machine's failure.
            let waits = |key: &String| {
                reader.subscriber.told.get(key).is_some_and(|it| {
                    it.severity == Severity::Warning
                        && it.machine.as_ref().is_some_and(|host| truth.contains_key(&machine(host).key()))
                })
            };
            assert!(
                reader.believes.iter().all(|(key, told)| {
                    truth.get(key).is_some_and(|it| it.0.severity >= *told) || waits(key)
                }),
                "seed {seed}: {:?}",
                reader.believes
            );
        }
    }
}

#[test]
fn no_format_carries_credentials_or_markup() {
    let problem = service("/eng/web", Severity::Critical, None).because(
        "GET https://user:PW1@files.example/PW2?key=PW3 failed\r\nBcc: x <!channel> @all [a](b)",
        "Retry",
    );
    let message =
        Message { at_ms: START_MS, started: vec![problem.clone(); 500], ended: vec![(problem, START_MS)] };
    let origin = Origin { cluster: "c".into(), name: "prod".into() };
    for format in Format::ALL {
        let json = render::json(&origin, &message, format, START_MS);
        let whole = format!("{json} {}", render::body(&message));
        assert!(
            !whole.contains("PW") && !whole.contains('\r') && whole.contains("https://files.example/…"),
            "{whole}"
        );
        let text = json["text"].as_str().unwrap_or_default();
        assert!(text.len() < 4_096 && ["<!", "@all", "]("].iter().all(|it| !text.contains(it)), "{text}");
        assert!(json["content"].as_str().unwrap_or_default().len() <= 2_000);
    }
    let end = |after_ms| {
        let mut problem = service("/eng/web", Severity::Critical, None);
        problem.since_ms = START_MS;
        render::body(&Message { ended: vec![(problem, START_MS + after_ms)], ..Message::default() })
    };
    assert!(end(77_000).contains("after 1m 17s:") && end(3_610_000).contains("after 1h:"));
    assert_eq!(render::subject(&origin, &message), "[prod] /eng/web (and 500 more)");
}

#[test]
fn a_destination_is_checked_and_its_secret_hidden() {
    let check = |url: &str, format, to: &[&str]| {
        let mut it = Destination::default();
        (it.url, it.format, it.to) = (url.into(), format, to.iter().map(|it| (*it).into()).collect());
        super::check(it)
            .map(|(it, whole)| (it.format.unwrap(), it.url, whole))
            .map_err(|error| format!("{error:#}"))
    };
    let (format, shown, _) = check(" https://hooks.slack.com/services/PW\n", None, &[]).unwrap();
    assert_eq!((format, &*shown), (Format::Slack, "https://hooks.slack.com"));
    let (_, shown, whole) = check("http://u:PW@am:9093/", Some(Format::Alertmanager), &[]).unwrap();
    assert_eq!((&*shown, &*whole), ("http://am:9093", "http://u:PW@am:9093/api/v2/alerts"));
    for (url, to, part) in [
        ("hooks.example/PW", &[][..], "starts with"),
        ("file:///PW", &[], "starts with"),
        ("smtp://u:PW@mail", &[], "--to"),
        ("smtp://u:PW@mail", &["a@b.example\nBcc: c@d.example"], "not an e-mail address"),
        ("https://a.example/PW", &["a@b.example"], "for e-mail"),
    ] {
        let error = check(url, None, to).unwrap_err();
        assert!(error.contains(part) && !error.contains("PW"), "{error}");
    }
}

fn item(id: &str, number: u64, kind: Happening, message: String) -> Item {
    let entry =
        HistoryEntry::new(START_MS + number * 1_000, kind, ("service", id), id.split('/').nth(1), message);
    Item { id: number.to_string(), entry, output: None }
}

#[test]
fn random_histories_keep_every_release_and_count_every_crash() {
    for seed in 0..5 {
        let (mut rng, mut all, mut store) = (Rng(seed), Histories::default(), BTreeMap::new());
        let (mut releases, mut crashes, mut number) = (0, 0, 0);
        all.add(vec![item("/ads/quiet", 0, Happening::Failure, "once".into())], START_MS)
            .into_iter()
            .for_each(|key| {
                store.insert(key.clone(), all.stored(&key));
            });
        for _ in 0..60 {
            let batch = Vec::from_iter((0..=rng.below(30)).map(|_| {
                number += 1;
                let is_release = rng.below(20) == 0;
                *(if is_release { &mut releases } else { &mut crashes }) += 1;
                match is_release {
                    true => item("/eng/web", number, Happening::Change, format!("release {number}")),
                    false => {
                        item("/eng/web", number, Happening::Failure, format!("exit code {}", number / 200))
                    }
                }
            }));
            let key = all.add(batch.clone(), START_MS).unwrap();
            store.insert(key.clone(), all.stored(&key));
            if rng.below(4) == 0 {
                all = Histories::default();
                store.iter().for_each(|(key, value)| all.load(key.clone(), value));
                assert_eq!(all.add(batch, START_MS), None, "seed {seed}: a failover reports them again");
            }
        }
        let entries = Vec::from_iter(all.of("service", "/eng/web").into_iter().map(|it| it.entry));
        let count = |kind| {
            entries
                .iter()
                .filter(|it| it.kind == kind)
                .map(|it| 1 + it.repeats.map_or(0, |it| it.count))
                .sum::<u64>()
        };
        assert_eq!((count(Happening::Change), count(Happening::Failure)), (releases, crashes), "seed {seed}");
        assert!(entries.len() <= 2 * CLASS_MAX && entries.is_sorted_by_key(|it| it.at_ms));
        assert_eq!(all.of("service", "/ads/quiet").len(), 1);
        assert_eq!(
            (all.expire(9, START_MS + RETENTION_MS).len(), all.expire(9, START_MS + 2 * RETENTION_MS).len()),
            (0, 2)
        );
        assert_eq!(all, Histories::default());
    }
}

#[test]
fn the_largest_team_makes_room() {
    let mut all = Histories::default();
    for id in (0..50).map(|it| format!("/eng/{it}")).chain(["/ads/a".into()]) {
        all.add(
            (0..20).map(|number| item(&id, number, Happening::Change, format!("{id} {number}"))).collect(),
            START_MS,
        );
    }
    for (bytes, records) in [(usize::MAX, 30), (5_000, 30)] {
        assert!(!all.shrink_to(bytes, records).is_empty() && all.all().count() <= records);
        assert_eq!(all.of("service", "/ads/a").len(), 20);
    }
}

#[test]
fn a_stale_follower_is_a_warning_unless_an_update_explains_it() {
    use proffer_packages::plan::records::{Detail, Pod, PodData, Status, Summary};
    let view = crate::View {
        desired: Default::default(),
        actual: proffer_deployments::Actual::new(0),
        edge: Default::default(),
        framework: String::new(),
        secured: true,
        active_since_ms: 0,
        projects: Default::default(),
        cell: Default::default(),
        checks: Default::default(),
    };
    for (current, severity) in [(true, Severity::Warning), (false, Severity::Notice)] {
        let summary = Summary { instances: 2, healthy: 1, status: Status::Deploying, ..Summary::default() };
        let leader = Pod { leads: true, current, ..Pod::default() };
        let follower = Pod { data: Some(PodData::Stale), current: true, ..Pod::default() };
        let detail = Detail { summary, pods: vec![leader, follower], ..Detail::default() };
        let found = super::find::Finder::new(&view, 3 * 60_000).package(&detail, &Default::default());
        assert_eq!(found.map(|it| it.severity), Some(severity));
    }
}
