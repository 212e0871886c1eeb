//! Mounts of existing persistent volumes, which several services and jobs of a role can share.

use std::fmt;

use crate::Spec;

/// The value of a [`VOLUME`](crate::labels::VOLUME) label, with the path from its key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct VolumeMount {
    /// In the container.
    pub path: String,
    /// `NAME` or `ROLE/NAME`.
    pub volume: String,
    /// `subpath=`: the file or directory of the volume; empty for all of it.
    pub subpath: String,
    /// `ro`.
    pub read_only: bool,
    /// `copy`: an empty volume gets the image's files at `path`.
    pub copies: bool,
    /// `grow`: the volume's size follows its use.
    pub grows: bool,
}

impl VolumeMount {
    /// The label of a volume that was restored under another name. It has the first name of the data.
    pub const ORIGIN: &str = "proffer.origin";
    pub(crate) const FORM: &str = "VOLUME[,ro][,copy][,grow][,subpath=PATH]";

    pub(crate) fn parse(path: &str, text: &str) -> Option<Self> {
        let (text, subpath) = text.split_once(",subpath=").unwrap_or((text, ""));
        let mut words = text.split(',').map(str::trim);
        let volume = words.next().filter(|name| !name.is_empty())?.into();
        let mut mount = Self { path: path.into(), volume, subpath: subpath.into(), ..Self::default() };
        for word in words {
            match word {
                "ro" => mount.read_only = true,
                "copy" => mount.copies = true,
                "grow" => mount.grows = true,
                _ => return None,
            }
        }
        Some(mount)
    }

    /// The key and the value of its label.
    pub fn label(&self) -> (String, String) {
        (format!("{}{}", crate::labels::VOLUME, self.path), self.to_string())
    }

    /// `ROLE/NAME`, for a workload in `role`.
    pub fn full_name(&self, role: &str) -> String {
        if self.volume.contains('/') { self.volume.clone() } else { format!("{role}/{}", self.volume) }
    }
}

impl fmt::Display for VolumeMount {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let options = [
            (self.read_only, ",ro"),
            (self.copies, ",copy"),
            (self.grows, ",grow"),
            (!self.subpath.is_empty(), ",subpath="),
        ];
        let options = String::from_iter(options.iter().filter(|(is_set, _)| *is_set).map(|(_, text)| *text));
        write!(f, "{}{options}{}", self.volume, self.subpath)
    }
}

impl Spec {
    /// Its mounts of existing volumes, each with the volume's full name.
    pub fn mounts(&self) -> impl Iterator<Item = (String, &VolumeMount)> {
        self.settings().mounts.iter().map(|mount| (mount.full_name(self.role()), mount))
    }
}
