//! The pages of volumes and reservations, and what other pages say about them.

use proffer_pages::data::{Frame, Group, Mount, Pages, VolumeFilter, Volumes};
use proffer_pages::{self as pages, Page};
use proffer_records::{Reservation, Volume, VolumeUser};
use proffer_types::{CellTag, Resources};

use crate::data::Data;
use crate::markup::elements;

/// One volume in each state; the first is in use, and the second is an idle orphan. With `text`, that is in every field that
/// users or agents can fill.
pub(crate) fn volumes(text: Option<&str>) -> Vec<Volume> {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let states = ["READY", "READY", "UNCLAIMED", "MISSING", "LOST", "CREATING", "RESTORING", "DESTROYING"];
    let volume = |(at, state): (usize, &str)| Volume {
        name: or(&format!("prod/data/pg-{at}")),
        role: or("prod/data"),
        agent_id: or("agt_7f3a_c"),
        hostname: or("r2-node05"),
        agent_connected: true,
        state: state.into(),
        message: if state == "CREATING" { or("no space left on device") } else { String::new() },
        size_bytes: 10 << 30,
        used_bytes: (state == "READY").then_some(3 << 30),
        size_enforced: Some(at == 0),
        disk: Some(or("ssd")),
        labels: [(or("tier"), or("gold"))].into(),
        framework_id: Some(or("fw_7f3a_1")),
        framework_name: Some(or("kafka")),
        orphan: at == 1,
        in_use: at == 0,
        users: (at == 0)
            .then(|| VolumeUser { framework_id: or("fw_7f3a_1"), task_id: or("broker.0") })
            .into_iter()
            .collect(),
        created_at: or("2026-12-18T12:00:00Z"),
        ..Volume::new(Default::default(), CellTag::default())
    };
    states.into_iter().enumerate().map(volume).collect()
}

/// An idle one, one in use and a static one.
pub(crate) fn reservations(text: Option<&str>) -> Vec<Reservation> {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let reservation = |(dynamic, idle)| Reservation {
        agent_id: or("agt_7f3a_c"),
        hostname: or("r2-node05"),
        role: or("prod/data"),
        dynamic,
        idle,
        labels: [(or("for"), or("a&b=c"))].into(),
        disk: Some(or("ssd")),
        framework_id: Some(or("fw_7f3a_1")),
        resources: Resources::parse("cpus:2;mem:4GiB").unwrap(),
        ..Reservation::new(Default::default(), CellTag::default())
    };
    [(true, true), (true, false), (false, true)].map(reservation).into()
}

pub(crate) fn list(text: Option<&str>) -> Volumes {
    let given = || text.unwrap_or_default().to_owned();
    Volumes {
        volumes: volumes(text),
        page: Pages { first: 1, rows: 8, ..Pages::default() },
        reservations: reservations(text).into_iter().map(|one| (one, true)).collect(),
        reservations_found: 3,
        filter: VolumeFilter { q: given(), role: given(), agent: given(), group: Group::All },
        groups: [11, 3, 1, 1, 3],
        total: (8, 70 << 30),
    }
}

/// One of a volume that exists, and one of a volume that does not.
pub(crate) fn mounts(text: Option<&str>) -> Vec<Mount> {
    let or = |usual: &str| text.unwrap_or(usual).to_owned();
    let mount = |volume: Option<Volume>| Mount {
        name: or("prod/data/old"),
        path: or("/data"),
        writable: volume.is_some(),
        volume,
    };
    vec![mount(volumes(text).into_iter().next()), mount(None)]
}

pub(crate) fn all(frame: &Frame, list: &Volumes) -> Vec<(&'static str, Page)> {
    let names =
        ["volume", "volume-orphan", "volume-unclaimed", "volume-missing", "volume-lost", "volume-failed"];
    let none = Volumes { filter: list.filter.clone(), ..Volumes::default() };
    let lists = [("volumes", pages::volumes(frame, list)), ("volumes-none", pages::volumes(frame, &none))];
    names
        .into_iter()
        .zip(list.volumes.iter().map(|volume| pages::volume(frame, volume, &[])))
        .chain(lists)
        .collect()
}

fn plain(page: &Page) -> String {
    page.html.replace('\u{a0}', " ")
}

/// The dialogs that buttons open.
fn dialogs(page: &Page) -> Vec<String> {
    let opening =
        elements(&page.html).into_iter().filter(|element| element.get("popovertargetaction").is_none());
    opening
        .filter_map(|element| element.get("popovertarget").map(str::to_owned))
        .filter(|id| id != "nav")
        .collect()
}

#[test]
fn the_list_has_size_usage_owner_and_users() {
    let data = Data::default();
    let html = plain(&pages::volumes(&data.frame, &data.volumes));
    let row = |name: &str| html.split("<tr>").find(|row| row.contains(name)).unwrap();
    for part in
        ["In use", "3 GiB of 10 GiB", ">kafka</a>", "/ui/tasks/fw_7f3a_1/broker.0", "/ui/agents/agt_7f3a_c"]
    {
        assert!(row("pg-0").contains(part), "{part}");
    }
    assert!(row("pg-0").contains("href=\"/ui/volumes/prod/data/pg-0?agent=agt_7f3a_c\""));
    assert!(
        row("pg-1").contains("Idle") && row("pg-1").contains("orphan of") && !row("pg-0").contains("orphan")
    );
    assert!(row("pg-2").contains("Unclaimed") && !row("pg-2").contains("kafka"));
    assert!(!row("pg-4").contains("/ui/agents/"), "a removed agent has no page");
    assert!(row("pg-5").contains("no space left"));
}

#[test]
fn groups_select_by_state() {
    let members = |group: Group| {
        let all = volumes(None);
        (0..all.len()).filter(|at| group.has(&all[*at])).collect::<Vec<_>>()
    };
    assert_eq!(Group::ALL.map(members)[1..], [vec![1], vec![1], vec![2], vec![3, 4, 5]]);
}

#[test]
fn only_possible_actions_are_offered() {
    let mut data = Data::default();
    let actions =
        |data: &Data, at: usize| dialogs(&pages::volume(&data.frame, &data.volumes.volumes[at], &[]));
    assert_eq!(actions(&data, 0), ["grow"], "in use");
    assert_eq!(actions(&data, 1), ["grow", "destroy"]);
    assert_eq!(actions(&data, 2), ["adopt", "destroy"]);
    assert_eq!(actions(&data, 7), [""; 0], "already destroyed");
    let list = pages::volumes(&data.frame, &data.volumes);
    assert_eq!(dialogs(&list), ["unreserve-1"], "idle and dynamic");
    assert!(list.html.contains("label.for=a%26b%3Dc\""));

    data.frame.may_act = false;
    data.volumes.reservations[0].1 = false;
    assert!(actions(&data, 1).is_empty() && dialogs(&pages::volumes(&data.frame, &data.volumes)).is_empty());
}

#[test]
fn a_size_that_is_not_enforced_is_said() {
    let mut data = Data::default();
    let page = |data: &Data, at: usize| pages::volume(&data.frame, &data.volumes.volumes[at], &[]).html;
    assert!(page(&data, 1).contains("Not enforced") && !page(&data, 0).contains("Not enforced"));
    assert!(
        !page(&data, 0).contains("class=\"banner warn\"") && page(&data, 3).contains("cannot find the data")
    );
    data.volumes.volumes[1].used_bytes = Some(11 << 30);
    assert!(pages::volumes(&data.frame, &data.volumes).html.contains("exceeds its size"));
}

#[test]
fn dialogs_name_the_affected_volumes() {
    let mut data = Data::default();
    let dialog = |data: &Data, id: &str| {
        let both = plain(&pages::agent(&data.frame, &data.agent))
            + &plain(&pages::framework(&data.frame, &data.framework));
        let (_, rest) = both.split_once(&format!("class=\"sheet\" id=\"{id}\"")).unwrap();
        rest.split_once("</form>").unwrap().0.to_owned()
    };
    for (id, consequence) in [("drain", "do not move"), ("remove", "will be LOST"), ("tear", "are kept")] {
        let html = dialog(&data, id);
        assert!(html.contains(consequence) && html.contains("<li>prod/data/pg-0 (10"), "{html}");
    }
    (data.agent.volumes, data.framework.volumes) = (Vec::new(), Vec::new());
    for id in ["drain", "remove", "tear"] {
        assert!(!dialog(&data, id).contains("persistent volume"), "{id}");
    }
}

#[test]
fn other_pages_link_their_volumes() {
    let data = Data::default();
    let task = pages::task(&data.frame, &data.task);
    for page in
        [&pages::agent(&data.frame, &data.agent), &pages::framework(&data.frame, &data.framework), &task]
    {
        let (_, part) = page.parts().find(|(id, _)| *id == "volumes").unwrap();
        assert!(part.contains("href=\"/ui/volumes/prod/data/pg-0?") && !part.contains(" hidden"), "{part}");
    }
    assert!(task.html.contains("<b>prod/data/old</b>") && task.html.contains("/data</span>, read-only"));
    assert!(plain(&pages::roles(&data.frame, &data.roles)).contains("?role=prod%2Fdata\">2 (20 GiB)</a>"));
}
