//! Copies of the project's files, which become part of a definition.

use std::path::{Path, PathBuf};

use super::Storage;
use crate::field::{Field, quote};
use crate::project::Context;
use crate::{Entry, Permissions, SecretValue};

/// What the files of one task may hold together.
const BYTES_MAX: usize = 64 << 10;
/// The files and directories that one mount may have.
const ENTRIES_MAX: usize = 512;
const INTO_IMAGE: &str = "add the files to the image, or use a named volume for data";

/// A cause and its remedy.
type Failure = (String, &'static str);

impl Storage {
    /// Adds a file, or all files below a directory. Returns whether it did.
    pub(super) fn copy(
        &mut self,
        context: &mut Context<'_>,
        field: &Field<'_>,
        path: &Path,
        target: &str,
    ) -> bool {
        self.try_copy(context, field, path, target)
            .map_err(|(cause, remedy)| field.refuse(cause, remedy))
            .is_ok()
    }

    /// Adds nothing if the files do not fit into the definition.
    pub(super) fn try_copy(
        &mut self,
        context: &mut Context<'_>,
        field: &Field<'_>,
        path: &Path,
        target: &str,
    ) -> Result<(), Failure> {
        let files = collect(context, path, target)?;
        if self.files.values().chain(files.iter().map(|(.., text)| text)).map(String::len).sum::<usize>()
            > BYTES_MAX
        {
            return Err((format!("the service's files exceed {} KiB together", BYTES_MAX >> 10), INTO_IMAGE));
        }
        if files.iter().any(|(_, path, _)| path != target) {
            self.copied_dirs.push(target.to_owned());
        }
        for (source, target, text) in files {
            let own = context.host.permissions(&source).and_then(|it| unusual(it, &text));
            self.permissions.extend(own.map(|it| (target.clone(), it)));
            // Definitions are stored unencrypted.
            if (source.ends_with(".env") || context.private.contains(&source)) && !text.is_empty() {
                let name = format!("file{}", super::sources::encode(context.directory, &source));
                let stored = format!("{}-{name}", context.short_name);
                context.project.secrets.insert(stored.clone(), SecretValue(text.into()));
                self.add_secret(context, field, &target, name, stored);
            } else {
                self.add_file(field, target, text);
            }
        }
        Ok(())
    }

    pub(super) fn add_file(&mut self, field: &Field<'_>, target: String, text: String) -> bool {
        let others = self.files.iter().filter(|(path, _)| **path != target);
        if others.map(|(_, text)| text.len()).sum::<usize>() + text.len() > BYTES_MAX {
            field.refuse(format!("the service's files exceed {} KiB together", BYTES_MAX >> 10), INTO_IMAGE);
            return false;
        }
        self.place(field, &target, true);
        self.files.insert(target, text);
        true
    }
}

/// A file's permissions, unless the agent's default does as well. They leave out what only differs between two checkouts, which
/// would restart the service: the umask's other write bits, and the owner of a file that everybody can read.
fn unusual(Permissions { mode, uid, gid }: Permissions, text: &str) -> Option<Permissions> {
    let (mode, is_public) = (mode & 0o755, mode & 0o044 == 0o044);
    // A user namespace has no higher ids.
    let (uid, gid) = if is_public || uid.max(gid) > u16::MAX.into() { (0, 0) } else { (uid, gid) };
    let is_usual = is_public && (mode & 0o111 == 0 || text.starts_with("#!"));
    (!is_usual).then_some(Permissions { mode, uid, gid })
}

/// The local path, the path in the container and the text of each file.
fn collect(
    context: &Context<'_>,
    top: &Path,
    target: &str,
) -> Result<Vec<(PathBuf, String, String)>, Failure> {
    let fail =
        |path: &Path, what: &str, remedy| Err((format!("{} {what}", quote(&context.shown(path))), remedy));
    let (mut files, mut pending) = (Vec::new(), vec![(top.to_owned(), target.to_owned())]);
    let (mut entries, mut bytes) = (0, 0);
    while let Some((path, target)) = pending.pop() {
        // Everyone who can see the service can read a copy, so it must hold nothing that the user did not name.
        if path != top && context.host.is_link(&path) {
            return fail(&path, "is a symbolic link", "mount its target separately");
        }

        match context.host.open(&path) {
            Err(why) => {
                return fail(&path, &format!("cannot be read: {why}"), "correct the path or its permissions");
            }
            Ok(Entry::Missing) => {
                return fail(&path, "does not exist", "create it, or use a named volume for data");
            }
            Ok(Entry::Directory(mut names)) => {
                entries += names.len();
                if entries > ENTRIES_MAX {
                    return fail(top, &format!("has more than {ENTRIES_MAX} files"), INTO_IMAGE);
                }
                names.sort_unstable_by(|a, b| b.cmp(a));
                pending.extend(names.iter().map(|name| (path.join(name), format!("{target}/{name}"))));
            }
            Ok(Entry::File(content)) => {
                bytes += content.len();
                if bytes > BYTES_MAX {
                    return fail(top, &format!("is larger than {} KiB", BYTES_MAX >> 10), INTO_IMAGE);
                }
                let Ok(text) = String::from_utf8(content) else {
                    return fail(&path, "is not UTF-8 text", INTO_IMAGE);
                };
                files.push((path, target, text));
            }
        }
    }
    if files.is_empty() {
        return fail(top, "has no files to copy", "use a named volume for data");
    }
    Ok(files)
}
