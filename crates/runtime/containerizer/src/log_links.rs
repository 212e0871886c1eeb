//! Names for log collectors: `<work>/log-links/ROLE,TASK,LAUNCH` leads to a launch's logs, if an operator has created that directory.

use std::fs;
use std::path::Path;

use crate::ContainerSpec;
use crate::cgroup::name;

const DIR: &str = "log-links";

pub(crate) fn create(logs: &Path, spec: &ContainerSpec) {
    let Some(dir) = logs.ancestors().nth(2).map(|work| work.join(DIR)).filter(|it| it.exists()) else {
        return;
    };
    let task = spec.env.iter().rfind(|(key, _)| key == "PROFFER_TASK_ID").map_or("", |(_, id)| id);
    let plain =
        |text: &str| text.replace(|it: char| !it.is_ascii_alphanumeric() && !"._:-".contains(it), "+");
    let link =
        dir.join(format!("{:.64},{:.170},{}", plain(spec.role.as_str()), plain(task), name(spec.launch)));
    if let Err(error) = std::os::unix::fs::symlink(logs, link)
        && error.kind() != std::io::ErrorKind::AlreadyExists
    {
        tracing::warn!(launch.id = spec.launch.0, %error, "cannot link the logs for collectors");
    }
}

pub(crate) fn remove_broken(work: &Path) {
    let paths = fs::read_dir(work.join(DIR)).into_iter().flatten().flatten().map(|it| it.path());
    paths.filter(|it| it.is_symlink() && !it.exists()).for_each(|it| _ = fs::remove_file(it));
}
