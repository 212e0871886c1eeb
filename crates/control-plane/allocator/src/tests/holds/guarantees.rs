//! Random histories in which two teams with guarantees always have work, and a third one asks for a gang.

use super::{Dealer, Event, World, agent, for_each_seed, r};

/// Tasks of one size without end. `most` run at once.
#[derive(Debug)]
struct Sweep {
    team: &'static str,
    cpus: u64,
    guarantee: u64,
    most: u64,
    has_limit: bool,
}

/// Whether tasks of these sizes fit into this room.
fn fit(tasks: &[u64], room: &mut [u64]) -> bool {
    let Some((size, rest)) = tasks.split_first() else { return true };
    (0..room.len()).any(|at| {
        let Some(left) = room[at].checked_sub(*size) else { return false };
        room[at] = left;
        let fits = fit(rest, room);
        room[at] += size;
        fits
    })
}

/// Returns 1 if the guarantees have kept the gang from starting.
fn history(seed: u64) -> usize {
    let mut dice = Dealer::new(seed).dice;
    let machines = 2 + dice.throw(3);
    let mut world = World::new(&vec!["cpus:4"; machines as usize]);
    let sweeps = ["a", "c"].map(|team| Sweep {
        team,
        cpus: 1 + dice.throw(2),
        guarantee: dice.throw(2 * machines),
        most: if dice.throw(3) == 0 { 1 + dice.throw(4) } else { u64::MAX },
        has_limit: dice.throw(2) == 0,
    });
    for sweep in sweeps.iter().filter(|it| it.guarantee > 0) {
        world.quota(sweep.team, &format!("cpus:{}", sweep.guarantee), "", true);
    }
    let (members, cpus) = (1 + dice.throw(machines), 3 + dice.throw(2));
    let (mut gang, mut idle) = (0, 0);
    for second in 0..400 {
        for task in Vec::from_iter(world.tasks.extract_if(.., |it| it.ends_ms <= world.now_ms)) {
            world.tell(Event::Returned(task.grant));
        }
        // A real framework states a successor a moment after the end.
        world.settle();
        for Sweep { team, cpus, most, has_limit, .. } in &sweeps {
            let waiting = world.waiting.iter().filter(|it| it.team == *team).count() as u64;
            for _ in waiting..(most - world.cpus(team) / cpus).min(6) {
                world.submit(team, &format!("cpus:{cpus}"), 1, 10 + dice.throw(20)).time_limit_ms =
                    has_limit.then_some(30_000);
            }
        }
        if second == 40 {
            world.submit("b", &format!("cpus:{cpus}"), members as u32, 5).demand.gang = true;
            gang = world.tags;
        } else if second == 50 && seed.is_multiple_of(3) {
            world.tasks.retain(|task| task.grant.agent != agent(0));
            world.tell(Event::AgentRemoved { agent: agent(0) });
            world.tell(Event::AgentAdded { agent: agent(0), total: r("cpus:4") });
        }
        world.settle();
        if world.starts.contains_key(&gang) {
            return 0;
        }
        let mut small = world.waiting.iter().filter(|it| it.team != "b").map(|it| &it.entry.demand.shapes[0]);
        let engine = &world.engine;
        let is_held = engine.holds.all.iter().any(|it| it.tag == gang);
        idle += u32::from(
            is_held && small.any(|shape| engine.open.iter().any(|at| shape.fits(&engine.agent(at).free) > 0)),
        );
        world.now_ms += 1_000;
    }
    let what = format!("{members} × {cpus} CPUs on {machines} machines beside {sweeps:?}");
    assert!(idle < 60, "room was idle for {idle} s, and the gang has not started: {what}");
    let guaranteed =
        sweeps.iter().flat_map(|it| vec![it.cpus; (it.guarantee / it.cpus).min(it.most) as usize]);
    let mut room = Vec::from_iter((0..machines).map(|n| if n < members { 4 - cpus } else { 4 }));
    assert!(!fit(&Vec::from_iter(guaranteed), &mut room), "the gang fits, and has not started: {what}");
    1
}

#[test]
fn histories_with_guarantees_start_a_gang_or_use_its_room() {
    assert!(for_each_seed(history) > 0);
}
