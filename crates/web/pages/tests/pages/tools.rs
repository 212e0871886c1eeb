//! Graphs, merged output, the terminal, and the forms for packages, volumes and secrets.

use proffer_packages::plan::records::{Change, Preview};
use proffer_pages::*;

use crate::data::Data;

/// Two runs of points with a gap between them.
pub(crate) fn usage() -> UsageHistory {
    let point = |(at_s, cpus): (u64, u64)| UsagePoint {
        at_ms: at_s * 1_000,
        cpus_milli: (cpus, 1_000),
        memory_bytes: (1 << 20, 1 << 22),
    };
    UsageHistory { points: [(0, 500), (20, 2_000), (400, 0)].map(point).into(), is_too_wide: false }
}

/// The texts are those of the sample package, so that they are hostile when that is.
pub(crate) fn all(data: &Data) -> Vec<(&'static str, Page)> {
    let (frame, form) = (&data.frame, &data.package.0);
    let text = || form.name.clone();
    let change = Change { pod: text(), part: text(), before: "a".into(), after: "b".into() };
    let options = PackageChange {
        name: text(),
        options: form
            .options
            .iter()
            .map(|(setting, value)| (setting.clone(), format!("old {value}"), value.clone()))
            .collect(),
        preview: Some(Preview {
            changes: vec![change],
            destroys: vec![text()],
            warnings: vec![text()],
            ..Preview::default()
        }),
        error: text(),
        ..PackageChange::default()
    };
    let action = PackageAction::Pod { kind: text(), index: 1, verb: PodVerb::Remove };
    let pod = PackageChange { action, options: Vec::new(), flags: vec!["delete_data"], ..options.clone() };
    let logs = MergedLogs {
        service: text(),
        tails: vec![(text(), "<b>\n".into())],
        problems: vec![(text(), text())],
        ..MergedLogs::default()
    };
    let stored =
        Secrets { secrets: vec![Secret { name: text(), ..Secret::default() }], name: text(), error: text() };
    let signed_in = proffer_pages::data::Frame { user: text(), ..frame.clone() };
    vec![
        ("package-options", package_change(frame, &options)),
        ("package-pod", package_change(frame, &pod)),
        ("service-logs", merged_logs(frame, &logs)),
        ("secrets", secrets(&signed_in, &stored)),
        ("new-volume", new_volume(frame, &NewVolume { name: text(), error: text(), ..NewVolume::default() })),
        ("terminal", terminal(frame, &data.task.task)),
        ("cli", cli(frame, &text())),
    ]
}

#[test]
fn a_graph_holds_its_peak_and_leaves_gaps_empty() {
    let Data { frame, service: page, .. } = Data::default();
    let html = service(&frame, &page).html;
    assert!(html.contains(r#"class="trace" d="M0 775L0 775L50 100M990 1000L1000 1000""#), "{html}");
}

#[test]
fn merged_lines_are_text_and_name_their_instance() {
    let mut lines = Labelled::new("shop_api.instance-019b0000-07d0-7002-8000-00009d2e4b11._app.1");
    let line = |text| format!("<span><b class=\"from\">#2</b> {text}\n</span>");
    assert_eq!(lines.push("<i>\nlast"), line("&#60;i&#62;") + &line("last"));
}
