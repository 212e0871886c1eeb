//! What the pages say.

use proffer_pages::data::{Amount, Output};
use proffer_types::Resources;

use crate::cluster;
use crate::data::{Data, pages};

/// A page's HTML, with plain spaces.
pub(crate) fn page(name: &str, data: &Data) -> String {
    let (_, page) = pages(data).into_iter().find(|(known, _)| *known == name).expect("a known page");
    page.html.replace('\u{a0}', " ")
}

#[test]
fn a_resource_that_the_cluster_lacks_has_no_chart_or_column() {
    let mut data = Data::default();
    assert!(page("index", &data).contains("<h3>GPU</h3>") && page("roles", &data).contains("GPUs"));
    data.frame.has_gpus = false;
    data.overview.status.summary.total = Resources::parse("cpus:4;mem:8GiB").unwrap();
    for sample in &mut data.overview.history {
        sample.total = Amount { gpus_milli: 0, disk_bytes: 0, ..sample.total };
    }
    let overview = page("index", &data);
    assert!(overview.contains("<h3>CPU</h3>") && !overview.contains("GPU") && !overview.contains("Disk"));
    assert!(!page("roles", &data).contains("GPUs") && !page("agents-table", &data).contains("GPUs"));
}

#[test]
fn a_small_share_is_not_shown_as_zero() {
    let mut data = Data::default();
    data.framework.share_milli = 0;
    assert!(page("framework", &data).contains("&#60;0.1 %"));
}

#[test]
fn clock_times_name_their_zone() {
    let data = Data::default();
    assert!(page("events", &data).contains(">15:14:08 UTC</time>"));
    assert!(page("index", &data).contains(" UTC</span>") && page("task", &data).contains(" UTC</time>"));
}

#[test]
fn truncated_or_empty_output_is_explained() {
    let mut data = Data::default();
    assert!(page("task", &data).contains("Output is truncated: the first 3.1 MiB are not shown"));
    cluster::fail(&mut data.task.task);
    data.task.output = Output { stream: "stdout".into(), other_bytes: Some(9), ..Output::default() };
    let html = page("task", &data);
    assert!(html.contains("The task wrote 9 B to stderr.") && !html.contains("truncated"), "{html}");
}

#[test]
fn pages_link_only_to_what_the_reader_may_use() {
    let mut data = Data::default();
    (data.frame.sees_cluster, data.frame.sees_agents, data.frame.may_act) = (false, false, false);
    data.tasks.found_agents = Default::default();
    for name in ["tasks", "task", "framework", "events"] {
        let html = page(name, &data);
        for forbidden in ["/ui/agents", "/ui/masters", "/kill", "/teardown"] {
            assert!(!html.contains(forbidden), "{name}: {forbidden}");
        }
    }
}

/// Two rules of one name style each other's elements.
#[test]
fn no_class_has_two_plain_rules() {
    let (.., sheet) = proffer_pages::ASSETS.iter().find(|(name, ..)| *name == "style.css").unwrap();
    let selectors = str::from_utf8(sheet).unwrap().lines().filter_map(|line| Some(line.split_once(" {")?.0));
    let mut seen = std::collections::BTreeSet::new();
    for selector in selectors.filter(|selector| selector.starts_with('.') && !selector.contains(' ')) {
        assert!(seen.insert(selector), "{selector}");
    }
}
