//! The value of `--volume`.

use proffer_types::container::{Volume, VolumeSource};
use proffer_types::volume::Mount;

/// Docker's options that ask for what every volume has, or that have no effect here: tasks have no SELinux label, and the
/// consistency options are for macOS.
const HARMLESS: [&str; 11] = [
    "z",
    "Z",
    "cached",
    "delegated",
    "consistent",
    "private",
    "rprivate",
    "rbind",
    "nocopy",
    "nosuid",
    "nodev",
];
const PROPAGATING: [&str; 4] = ["shared", "rshared", "slave", "rslave"];

/// What `--volume` mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mounted {
    /// A directory of the node, an image or memory.
    Plain(Volume),
    /// A persistent volume.
    Persistent(Mount),
}

impl Mounted {
    /// Separates the two kinds, which a container has different fields for.
    pub fn split(all: &[Self]) -> (Vec<Volume>, Vec<Mount>) {
        let (mut plain, mut persistent) = (Vec::new(), Vec::new());
        for one in all.iter().cloned() {
            match one {
                Self::Plain(volume) => plain.push(volume),
                Self::Persistent(mount) => persistent.push(mount),
            }
        }
        (plain, persistent)
    }
}

/// `PATH=volume:ROLE/NAME[:OPTIONS]`, or what [`volume`] takes.
pub fn mounted(text: &str) -> Result<Mounted, String> {
    let Some((path, source)) = text.split_once("=volume:").filter(|(path, _)| !path.contains([':', '=']))
    else {
        return volume(text).map(Mounted::Plain);
    };
    // A role may contain a colon, but the name after it cannot.
    let split = source.rsplit_once(':').filter(|(_, options)| !options.contains('/'));
    let (name, options) = split.map_or((source, None), |(name, options)| (name, Some(options)));
    let volume = name.parse().map_err(|why| format!("the volume `{name}` {why}"))?;
    if path.is_empty() || path.split('/').any(|part| part == "..") {
        return Err(format!(
            "`{path}` must be an absolute path, or one relative to the sandbox, without `..`"
        ));
    }
    let writable = options.map(mode).transpose()?.flatten().unwrap_or(true);
    Ok(Mounted::Persistent(Mount { volume, path: path.into(), writable }))
}

/// `PATH=SOURCE[:OPTIONS]`, or Docker's `DIR:PATH[:OPTIONS]`. A source is a directory of the node, `image:NAME` or
/// `memory:SIZE`.
pub fn volume(text: &str) -> Result<Volume, String> {
    let is_source = |source: &str| ["/", "image:", "memory:"].iter().any(|start| source.starts_with(start));
    let (path, source, options) = match text.split_once('=') {
        Some((path, source)) if !path.contains(':') && is_source(source) => {
            let (source, options) = with_options(source)?;
            (path, source, options)
        }
        _ => dockers(text)?,
    };
    if !path.starts_with('/') {
        return Err(format!("`{path}` is not an absolute path in the container"));
    }
    let writable = match (&source, options.map(mode).transpose()?.flatten()) {
        (VolumeSource::Memory(_), Some(false)) => return Err("a volume in memory cannot be read-only".into()),
        (VolumeSource::Image(_), asked) => asked.unwrap_or(false),
        (_, asked) => asked.unwrap_or(true),
    };
    Ok(Volume { path: path.into(), source, writable })
}

/// Splits what follows `PATH=`.
fn with_options(text: &str) -> Result<(VolumeSource, Option<&str>), String> {
    if let Some(name) = text.strip_prefix("image:") {
        // Other single words are tags.
        let split =
            name.rsplit_once(':').filter(|(_, last)| matches!(*last, "ro" | "rw") || last.contains(','));
        let (name, options) = split.map_or((name, None), |(name, options)| (name, Some(options)));
        return Ok((VolumeSource::Image(name.into()), options));
    }
    if let Some(rest) = text.strip_prefix("memory:") {
        let (bytes, options) =
            rest.split_once(':').map_or((rest, None), |(bytes, options)| (bytes, Some(options)));
        return Ok((VolumeSource::Memory(super::parse::size(bytes)?), options));
    }
    let Some((dir, options)) = text.rsplit_once(':') else {
        return Ok((VolumeSource::Host(text.into()), None));
    };
    if dir.rsplit_once(':').is_some_and(|(_, last)| mode(last).is_ok()) {
        return Err("separate options with commas, as in `:ro,z`".into());
    }
    mode(options)
        .map_err(|why| format!("{why}. If the directory's name contains `:`, append `:rw` or `:ro`"))?;
    Ok((VolumeSource::Host(dir.into()), Some(options)))
}

/// Splits `DIR:PATH[:OPTIONS]`.
fn dockers(text: &str) -> Result<(&str, VolumeSource, Option<&str>), String> {
    let (dir, path, options) = match text.split(':').collect::<Vec<_>>()[..] {
        [dir, path] => (dir, path, None),
        [dir, path, options] => (dir, path, Some(options)),
        [_] => {
            return Err(format!(
                "`{text}` is not PATH=SOURCE or DIR:PATH, as in /data=/srv/data, /srv/data:/data, \
                 /opt/spark=image:spark:4 or /cache=memory:64MiB"
            ));
        }
        _ => {
            return Err(
                "too many `:`; write DIR:PATH:OPTIONS, with commas between options, as in `:ro,z`".into()
            );
        }
    };
    if !dir.starts_with('/') {
        return Err(format!(
            "`{dir}` is not the absolute path of a directory on the node; relative paths are not supported, and named \
             volumes are written PATH=volume:ROLE/NAME. To send a small local file, use --file"
        ));
    }
    Ok((path, VolumeSource::Host(dir.into()), options))
}

/// Whether a list of options makes a volume writable, if it specifies that.
fn mode(options: &str) -> Result<Option<bool>, String> {
    let mut writable = None;
    for option in options.split(',') {
        match option {
            "ro" | "rw" if writable == Some(option == "ro") => {
                return Err("`ro` and `rw` exclude each other".into());
            }
            "ro" | "rw" => writable = Some(option == "rw"),
            _ if HARMLESS.contains(&option) => {}
            _ if PROPAGATING.contains(&option) => {
                return Err(format!(
                    "the option `{option}` is not supported: mounts do not propagate between a node and a running task"
                ));
            }
            _ => {
                return Err(format!(
                    "`{option}` is not a supported volume option; use ro, rw, {}",
                    HARMLESS.join(", ")
                ));
            }
        }
    }
    Ok(writable)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn volumes_are_read_in_both_orders_with_options() {
        let host = |path: &str| VolumeSource::Host(path.into());
        let image = |name: &str| VolumeSource::Image(name.into());
        for (text, path, source, writable) in [
            ("/data=/srv/data", "/data", host("/srv/data"), true),
            ("/data=/srv/data:ro", "/data", host("/srv/data"), false),
            ("/data=/srv/data:z,ro", "/data", host("/srv/data"), false),
            ("/data=/srv/12:30:rw", "/data", host("/srv/12:30"), true),
            ("/srv/data:/data", "/data", host("/srv/data"), true),
            ("/srv/data:/data:ro", "/data", host("/srv/data"), false),
            ("/srv/data:/data:ro,z", "/data", host("/srv/data"), false),
            ("/srv/data:/data:Z", "/data", host("/srv/data"), true),
            ("/srv/data:/data:cached,rprivate,rw", "/data", host("/srv/data"), true),
            ("/srv/day=1:/data/day=1:ro", "/data/day=1", host("/srv/day=1"), false),
            ("/opt/spark=image:spark:4", "/opt/spark", image("spark:4"), false),
            ("/opt/spark=image:spark:4:ro,z", "/opt/spark", image("spark:4"), false),
            ("/opt/spark=image:spark:cached", "/opt/spark", image("spark:cached"), false),
            ("/cache=memory:64MiB", "/cache", VolumeSource::Memory(64 << 20), true),
        ] {
            assert_eq!(volume(text), Ok(Volume { path: path.into(), source, writable }), "{text}");
        }
    }

    #[test]
    fn persistent_volumes_are_named_with_their_role() {
        for (text, path, name, writable) in [
            ("/data=volume:db/pg", "/data", "db/pg", true),
            ("data=volume:eng/db/pg:ro", "data", "eng/db/pg", false),
            ("/data=volume:db/pg:z,rw", "/data", "db/pg", true),
        ] {
            let mount = Mount { volume: name.parse().unwrap(), path: path.into(), writable };
            assert_eq!(mounted(text), Ok(Mounted::Persistent(mount)), "{text}");
        }
        assert!(matches!(mounted("/a=/srv/x=volume:ro"), Ok(Mounted::Plain(_))));
        for wrong in
            ["/a=volume:pg", "/a=volume:db/..", "/a/..=volume:db/pg", "=volume:db/pg", "/a=volume:db/pg:RO"]
        {
            assert!(mounted(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn what_cannot_be_honoured_is_refused_with_the_cause() {
        for (text, why) in [
            ("", "is not PATH=SOURCE"),
            ("/data", "is not PATH=SOURCE"),
            ("/data=srv", "is not PATH=SOURCE"),
            ("data=/srv", "absolute path in the container"),
            ("/data:ro", "absolute path in the container"),
            ("pgdata:/data", "named volumes"),
            ("./conf:/data", "relative paths"),
            ("/cache=memory:much", "much"),
            ("/cache=memory:1MiB:ro", "cannot be read-only"),
            ("/a:/b:ro,rw", "exclude each other"),
            ("/a:/b:ro:z", "commas"),
            ("/b=/a:ro:z", "commas"),
            ("/a:/b:rshared", "do not propagate"),
            ("/a:/b:readonly", "`readonly` is not a supported"),
            ("/b=/a:RO", "`RO` is not a supported"),
            ("/a:/b:noexec", "`noexec` is not a supported"),
        ] {
            let refused = volume(text).expect_err(text);
            assert!(refused.contains(why), "{text}: {refused}");
        }
    }
}
