//! Caps that are counted for each team.

use proffer_types::claim::ClaimOrder;
use proffer_types::limits::{CLAIMS_MAX, FINISHED_TASKS_PER_FRAMEWORK};

use super::*;

/// Applies commands without the checks of [`Lab`], which take too long for so many.
struct Fast(Registry);

impl Fast {
    fn of(lab: &Lab) -> Self {
        let mut fast = Self(lab.registry.clone());
        fast.run(Command::Upgrade { call: AdminId::default(), level: proffer_types::level::KNOWN });
        fast
    }

    fn run(&mut self, command: Command) -> Vec<Change> {
        let entry =
            Entry { term: TERM, time: ClusterTime(0), wall_ms: 0, caller: Caller::anonymous(), command };
        self.0.apply(self.0.applied() + 1, TERM, &entry)
    }
}

fn role(name: &str) -> Role {
    Role::new(name).unwrap()
}

#[test]
fn a_crash_loop_drops_only_its_own_teams_history() {
    let mut lab = Lab::default();
    let (agent, framework) = (lab.agent("cpus:2"), lab.framework());
    let call = CallId { framework, session: lab.session(framework), ..CallId::default() };
    let mut fast = Fast::of(&lab);
    let roles = ["red", "slave_public/red"].into_iter().cycle().take(FINISHED_TASKS_PER_FRAMEWORK + 5);
    for name in std::iter::once("blue").chain(roles) {
        let parts =
            vec![AcceptPart { role: role(name), ..part(agent, "cpus:1", vec![one(spec("cpus:1"), "t")]) }];
        let launch = answer(&fast.run(Command::Accept { call, atomic: false, parts })).first_launch;
        fast.run(Command::Statuses {
            agent,
            attachment: 1,
            statuses: vec![(launch, status(1, TaskState::Failed))],
        });
        fast.run(Command::Acknowledge { call, acks: vec![Ack { launch, master_seq: 0, task_seq: 1 }] });
    }
    let kept = |team| fast.0.history().filter(|task| task.role.team() == team).count();
    assert_eq!((kept("blue"), kept("red")), (1, FINISHED_TASKS_PER_FRAMEWORK));
}

#[test]
fn a_team_with_all_its_reservations_leaves_room_for_another() {
    let mut lab = Lab::default();
    let agent = lab.agent("cpus:100");
    let mut fast = Fast::of(&lab);
    let order = |name: &str| ClaimOrder::Reserve {
        agent,
        role: role(name),
        resources: r("cpus:0.01"),
        labels: [].into(),
    };
    for n in 0..CLAIMS_MAX {
        fast.run(Command::Claim { call: AdminId::default(), order: order(&format!("red/r{n}")) });
    }
    let check = |name| fast.0.check_order(&order(name), ClusterTime(0));
    assert_eq!((check("red/more"), check("blue")), (Err(Refusal::TooManyClaims), Ok(())));
}
