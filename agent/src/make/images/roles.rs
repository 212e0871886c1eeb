//! Where images come from, and which role may use which source.

use std::path::{Path, PathBuf};

use proffer_images::{Mirror, RoleCredentials};
use proffer_types::Role;

/// Where images come from.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Settings {
    pub mirrors: Vec<Mirror>,
    /// Registry credentials for all roles, in a file like Docker's `config.json`.
    pub credentials: Option<PathBuf>,
    /// Such files for one role and the roles below it.
    pub role_credentials: Vec<(Role, PathBuf)>,
    /// Directories of this node from which all roles may name images by path.
    pub dirs: Vec<PathBuf>,
    /// Such directories for one role and the roles below it.
    pub role_dirs: Vec<(Role, PathBuf)>,
}

impl Settings {
    /// Whether some images are for some roles only.
    pub(super) fn is_scoped(&self) -> bool {
        !(self.role_credentials.is_empty() && self.role_dirs.is_empty())
    }

    /// The credentials of a role and of the roles above it, the most specific first.
    pub(super) fn credentials_of(&self, role: &Role) -> Vec<RoleCredentials> {
        let mut own: Vec<_> =
            self.role_credentials.iter().filter(|(scope, _)| role.is_within(scope)).collect();
        own.sort_by_key(|(scope, _)| std::cmp::Reverse(scope.as_str().len()));
        own.into_iter()
            .map(|(scope, file)| RoleCredentials { role: scope.to_string(), file: file.clone() })
            .collect()
    }

    /// Whether a role may use an image on the node's disk. Without a role, the caller is the node's operator.
    ///
    /// The innermost configured directory decides, so a role's directory stays private inside a shared one.
    pub(super) fn allows(&self, role: Option<&Role>, path: &Path) -> bool {
        let Ok(path) = std::fs::canonicalize(path) else { return false };
        let shared = self.dirs.iter().map(|dir| (dir, false, true));
        let scoped = self
            .role_dirs
            .iter()
            .map(|(scope, dir)| (dir, true, role.is_none_or(|role| role.is_within(scope))));
        let mut innermost = None;
        for (dir, is_scoped, is_allowed) in shared.chain(scoped) {
            let Ok(dir) = std::fs::canonicalize(dir) else { continue };
            if path.starts_with(&dir) {
                innermost = innermost.max(Some((dir.components().count(), is_scoped, is_allowed)));
            } else if !is_allowed && dir.starts_with(&path) {
                // A layout's links may lead to anything below it.
                return false;
            }
        }
        innermost.is_some_and(|(_, _, is_allowed)| is_allowed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn role(path: &str) -> Role {
        Role::new(path).expect("a role")
    }

    #[test]
    fn a_role_has_its_own_credentials_and_then_those_of_its_parents() {
        let entries = ["eng", "eng/build", "ops"].map(|name| (role(name), PathBuf::from(name)));
        let settings = Settings { role_credentials: entries.into(), ..Settings::default() };
        let of =
            |name| settings.credentials_of(&role(name)).into_iter().map(|own| own.role).collect::<Vec<_>>();
        assert_eq!(of("eng/build/ci"), ["eng/build", "eng"]);
        assert_eq!(of("eng"), ["eng"]);
        assert!(of("engine").is_empty() && of("*").is_empty());
    }

    #[test]
    fn the_directory_of_a_role_is_private_inside_a_shared_one() {
        let top = tempfile::tempdir().expect("a directory");
        let at = |path: &str| top.path().join(path);
        for dir in ["all/eng/app", "all/app", "other"] {
            std::fs::create_dir_all(at(dir)).expect("a directory");
        }
        std::os::unix::fs::symlink("eng/app", at("all/link")).expect("a link");
        let role_dirs = vec![(role("eng"), at("all/eng"))];
        let settings = Settings { dirs: vec![at("all")], role_dirs, ..Settings::default() };
        let allows = |path| ["eng/build", "ops"].map(|name| settings.allows(Some(&role(name)), &at(path)));
        assert_eq!(allows("all/app"), [true, true]);
        for private in ["all/eng/app", "all/link", "all/app/../eng/app", "all"] {
            assert_eq!(allows(private), [true, false], "{private}");
        }
        assert_eq!(allows("other"), [false, false]);
        assert!(settings.allows(None, &at("all/eng/app")) && !settings.allows(None, &at("other")));
    }
}
