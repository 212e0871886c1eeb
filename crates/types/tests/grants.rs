//! Permissions that grants add and withhold.

use proffer_types::access::Permission::{self, ChangeNetworks, LaunchPrivileged};
use proffer_types::access::{Policy, RunAs};
use proffer_types::record::{Grant, GrantExpression, Rights};
use proffer_types::{Action, Caller, Object, Role, Sight};

/// Parses a grant that is followed by its users.
fn grant(text: &str) -> Grant {
    let mut words = text.split(' ');
    let expression = GrantExpression::parse(words.next().expect("a word")).expect(text);
    expression.with_users(words.map(Into::into).collect())
}

fn account(grants: &[&str]) -> Sight {
    Sight::new(Caller::anonymous(), Rights::Granted(grants.iter().copied().map(grant).collect()))
}

fn eng() -> Role {
    Role::new("eng").expect("a role")
}

#[test]
fn privileges_users_networks_and_volumes_are_independent() {
    for (text, expected) in [
        ("framework:eng", "networks volumes"),
        ("framework:eng root", "root networks volumes"),
        ("framework:eng (any)", "privileged privileged-db root networks volumes"),
        ("admin:/", "privileged privileged-db root networks volumes"),
        ("viewer:eng (any)", ""),
        ("framework+task.privileged:eng", "privileged networks volumes"),
        ("framework+task.privileged:ads", ""),
        ("operator-network.change+task.privileged:eng db", "privileged privileged-db volumes"),
        ("admin-task.privileged:eng (any)", "root networks volumes"),
        ("framework-network.change:eng", "volumes"),
        ("viewer+network.change:eng", "networks"),
    ] {
        let sight = account(&[text]);
        for action in [Action::Launch, Action::EnterTask] {
            let runs = |user, privileged| {
                sight.check_as(action, &eng(), true, RunAs { user: Some(user), privileged })
            };
            let checks = [
                ("privileged", runs("root", true)),
                ("privileged-db", runs("db", true)),
                ("root", runs("root", false)),
                ("networks", sight.check_network(&[eng()])),
                ("volumes", sight.check_roles(Action::ChangeVolumes, &[eng()], false)),
            ];
            let allowed = Vec::from_iter(checks.iter().filter(|it| it.1.is_ok()).map(|it| it.0));
            assert_eq!(allowed.join(" "), expected, "{text}");
        }
        assert_eq!(Some(grant(text).to_string().as_str()), text.split(' ').next());
    }
}

#[test]
fn grants_without_modifiers_mean_what_they_did_in_release_0_4() {
    let role = &eng();
    for policy in Policy::ALL {
        for rest in ["/", "eng", "ads (any)", "eng root", "eng (any)", "/ a (any)"] {
            let sight = account(&[&format!("{}:{rest}", policy.name())]);
            for own in [false, true] {
                let object = |user| Object::Role { role, own, user };
                assert_eq!(
                    sight.may(ChangeNetworks, object(None)),
                    sight.may(Action::ChangeVolumes, object(None))
                );
                assert_eq!(
                    sight.may(LaunchPrivileged, object(None)),
                    sight.may(Action::EnterTask, object(Some("(any)")))
                );
            }
        }
    }
}

#[test]
fn two_grants_do_not_combine_to_enter_the_privileged_task_of_another_account() {
    let root = RunAs { user: Some("root"), privileged: true };
    let enters = |grants: &[&str]| account(grants).check_as(Action::EnterTask, &eng(), false, root).is_ok();
    assert!(enters(&["operator+task.privileged:eng"]));
    assert!(!enters(&["operator:eng", "framework+task.privileged:eng"]));
}

#[test]
fn nobody_delegates_more_than_they_have() {
    for (held, given, allowed) in [
        ("admin:eng", "framework:eng/web", true),
        ("admin:eng", "framework:eng root", false),
        ("admin:eng", "framework+task.privileged:eng", false),
        ("admin:/", "framework+task.privileged:/", true),
        ("admin-network.change:eng", "admin:eng", false),
        ("admin-network.change:eng", "viewer+network.change:eng", false),
        ("admin-network.change:eng", "framework-network.change:eng", true),
    ] {
        assert_eq!(account(&[held]).check_delegation(&grant(given)).is_ok(), allowed, "{held} {given}");
        assert_eq!(grant(held).includes(&grant(given)), allowed, "{held} {given}");
    }
}

#[test]
fn advice_keeps_the_other_modifiers() {
    for (held, permission, advised) in [
        ("framework-network.change:eng", LaunchPrivileged, "framework-network.change+task.privileged:eng"),
        ("framework-network.change+task.privileged:eng", ChangeNetworks, "framework+task.privileged:eng"),
        ("framework:eng", Permission::ProjectSecrets, "framework+project.secrets:eng"),
        ("framework+project.secrets:eng", Permission::ChangeSecret, "operator:eng"),
        ("framework-network.change:eng", Permission::ChangeSecret, "operator-network.change:eng"),
    ] {
        let denied = account(&[held]).check(permission, Object::Role { role: &eng(), own: true, user: None });
        assert_eq!(denied.expect_err(held).needed.expect("advice").to_string(), advised);
    }
}

#[test]
fn the_frozen_type_omits_grants_with_modifiers() {
    let released = account(&["viewer:eng", "operator-task.privileged:eng (any)"]).rights().to_released();
    assert_eq!(Rights::from(&released), *account(&["viewer:eng"]).rights());
}

#[test]
fn invalid_modifiers_are_refused() {
    for (text, why) in [
        ("operator-task.kill:eng", "only network.change, task.privileged"),
        ("operator-project.secrets:eng", "always has"),
        ("operator+:eng", "only"),
        ("operator+network.change-network.change", "both"),
        ("logs+task.privileged:eng", "launches tasks"),
        ("admin-task.privileged", "controls the masters"),
        ("-network.change:eng", "POLICY:ROLE"),
    ] {
        assert!(Grant::parse(text).expect_err(text).contains(why), "{text}");
    }
    assert!(!grant("operator+network.change:my-team").is_modified());
}
