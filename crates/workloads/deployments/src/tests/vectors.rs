//! The first move of an upgrade, for fixed cases.

use proffer_marathon::Spec;

use super::{app, path, strategy};
use crate::rolling::Bounds;
use crate::*;

const GOOD: (State, Option<bool>) = (State::Running, Some(true));
const SICK: (State, Option<bool>) = (State::Running, Some(false));
const STARTING: (State, Option<bool>) = (State::Starting, None);

type Instances<'a> = &'a [(u32, (State, Option<bool>))];

fn with(desired: &Desired, spec: Spec) -> Desired {
    let mut edit = desired.edit(1000);
    edit.put(spec);
    desired.submit(edit.finish().unwrap(), &Request { force: true, ..Request::default() }).unwrap().0
}

/// The bounds, how many good and other instances are killed, and how many are started.
fn first_move(
    (n, min, over): (u32, f64, f64),
    old: Instances,
    new: Instances,
) -> ((u32, u32), (u32, u32), u32) {
    let (id, mut desired, mut actual) = (path("/a"), Desired::default(), Actual::new(1));
    for (cmd, instances) in [("v1", old), ("v2", new)] {
        desired = with(&desired, app("/a", cmd, n, strategy(min, over)));
        let config = desired.tree().get(&id).unwrap().last_config_change_at;
        for &(count, (state, healthy)) in instances {
            for _ in 0..count {
                let instance = InstanceId::new(id.clone(), config, actual.next_entropy());
                let task = TaskId { instance, container: None, attempt: 1 };
                actual.update(Report { healthy, ..Report::new(task, AgentId(0), state, 0) });
            }
        }
    }
    let bounds = Bounds::new(n, desired.tree().get(&id).unwrap().spec.upgrade_strategy());
    let first = plan(&desired, &actual, 2000);
    assert!(first.kill.is_empty(), "victims are stored first");
    let killed = plan(first.desired.as_ref().unwrap_or(&desired), &actual, 2000).kill;
    assert!(killed.iter().all(|task| task.instance.config().0 == 1000), "only old instances are killed");
    let good =
        killed.iter().filter(|task| actual.instance(&task.instance).unwrap().healthy() == Some(true)).count();
    let started = first.wants.iter().map(|want| want.count).sum();
    ((bounds.floor, bounds.ceiling), (good as u32, (killed.len() - good) as u32), started)
}

#[test]
fn upgrade_vectors() {
    let all_good = |case: (u32, f64, f64)| first_move(case, &[(case.0, GOOD)], &[]);
    assert_eq!(all_good((4, 1.0, 1.0)), ((4, 8), (0, 0), 4), "SV-1");
    assert_eq!(all_good((4, 0.5, 0.0)), ((2, 4), (2, 0), 0), "SV-2");
    assert_eq!(all_good((1, 1.0, 0.0)), ((1, 2), (0, 0), 1), "SV-3");
    assert_eq!(all_good((1, 0.0, 0.0)), ((0, 1), (1, 0), 0), "SV-4");
    assert_eq!(all_good((3, 0.7, 0.0)), ((3, 4), (0, 0), 1), "SV-5");
    assert_eq!(all_good((10, 0.8, 0.2)), ((8, 12), (2, 0), 2), "SV-7");
    assert_eq!(all_good((100, 0.07, 0.15)), ((7, 115), (93, 0), 15), "SV-8");
    assert_eq!(first_move((4, 0.75, 0.0), &[(3, GOOD), (1, SICK)], &[]), ((3, 4), (0, 1), 0), "SV-9");
    assert_eq!(first_move((4, 1.0, 1.0), &[(4, SICK)], &[]), ((4, 8), (0, 0), 4), "SV-10");
    assert_eq!(first_move((2, 1.0, 1.0), &[(3, GOOD), (2, STARTING)], &[]), ((2, 4), (1, 2), 0), "SV-11");
    assert_eq!(
        first_move((4, 1.0, 1.0), &[(4, GOOD)], &[(2, GOOD), (2, STARTING)]),
        ((4, 8), (2, 0), 0),
        "SV-12"
    );
}

#[test]
fn task_ids_round_trip_and_only_the_canonical_form_parses() {
    let text = "shop_web.instance-0195a3c4-7e10-7b21-9c55-0f3a9d2e4b11._app.1";
    let task: TaskId = text.parse().unwrap();
    assert_eq!((task.instance.service.as_str(), task.instance.config().0), ("/shop/web", 0x0195_a3c4_7e10));
    assert_eq!(task.to_string(), text);
    let instance = InstanceId::new(path("/a.instance-b/c.d"), task.instance.config(), u128::MAX);
    assert_eq!(instance.to_string(), "a.instance-b_c.d.instance-0195a3c4-7e10-7fff-bfff-ffffffffffff");
    let member = TaskId { instance, container: Some("instance-x".into()), attempt: 12 };
    assert_eq!(member.to_string().parse(), Ok(member));
    for (from, to) in
        [("a3c4", "A3C4"), ("-7e10", "7e10"), ("app.1", "app.01"), ("._app.1", ""), ("shop_web", "")]
    {
        assert!(text.replace(from, to).parse::<TaskId>().is_err(), "{from} as {to}");
    }
}
