//! What a task may have of its node beyond the default container: shared devices, capabilities and privileges.
//!
//! Exclusive devices such as GPUs are resources instead.

use std::collections::BTreeSet;

use crate::Role;
use crate::access::Subtree;

const DEVICES_MAX: usize = 16;
const DEVICE_BYTES_MAX: usize = 128;

/// In the order of their numbers in <linux/capability.h>.
const CAPABILITIES: &str = "CHOWN DAC_OVERRIDE DAC_READ_SEARCH FOWNER FSETID KILL SETGID SETUID SETPCAP \
    LINUX_IMMUTABLE NET_BIND_SERVICE NET_BROADCAST NET_ADMIN NET_RAW IPC_LOCK IPC_OWNER SYS_MODULE SYS_RAWIO \
    SYS_CHROOT SYS_PTRACE SYS_PACCT SYS_ADMIN SYS_BOOT SYS_NICE SYS_RESOURCE SYS_TIME SYS_TTY_CONFIG MKNOD LEASE \
    AUDIT_WRITE AUDIT_CONTROL SETFCAP MAC_OVERRIDE MAC_ADMIN SYSLOG WAKE_ALARM BLOCK_SUSPEND AUDIT_READ PERFMON \
    BPF CHECKPOINT_RESTORE";
/// What an image's root user has anyway.
const DEFAULT_CAPABILITIES: &str = "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP \
    NET_BIND_SERVICE SYS_CHROOT AUDIT_WRITE SETFCAP";
const ALL: &str = "ALL";

/// The shared devices, capabilities and privileges that a task asks for.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
#[non_exhaustive]
pub struct HostAccess {
    /// Paths or CDI names, as [`parse_device`] returns them.
    pub devices: Vec<String>,
    /// As [`parse_cap_add`] returns them. They take precedence over `cap_drop`.
    pub cap_add: Vec<String>,
    /// As [`parse_cap_drop`] returns them.
    pub cap_drop: Vec<String>,
    /// All capabilities and devices, without a seccomp filter or masks.
    pub privileged: bool,
    /// The node's PID namespace.
    pub host_pid: bool,
}

impl HostAccess {
    /// Checks the names, and brings them into their canonical form.
    ///
    /// # Errors
    /// The field that is wrong, and why.
    #[doc(hidden)]
    pub fn normalized(mut self) -> Result<Self, (&'static str, String)> {
        if self.devices.len() > DEVICES_MAX {
            return Err(("devices", format!("a task can have at most {DEVICES_MAX} shared devices")));
        }
        let each = |field, names: &[String], parse: fn(&str) -> Result<String, String>| {
            names.iter().map(|name| parse(name).map_err(|why| (field, why))).collect::<Result<_, _>>()
        };
        self.devices = each("devices", &self.devices, parse_device)?;
        self.cap_add = each("cap_add", &self.cap_add, parse_cap_add)?;
        self.cap_drop = each("cap_drop", &self.cap_drop, parse_cap_drop)?;
        Ok(self)
    }

    /// Whether it needs the permission `task.privileged` and an agent that allows its role.
    pub fn is_elevated(&self) -> bool {
        self.privileged || self.host_pid || self.added() != 0
    }

    /// The added capabilities that an image's root user does not have anyway, as the kernel's bit set.
    #[doc(hidden)]
    pub fn added(&self) -> u64 {
        // Every launch asks this several times, and few add any.
        match bits(self.cap_add.iter().map(String::as_str)) {
            0 => 0,
            asked => asked & !bits(DEFAULT_CAPABILITIES.split(' ')),
        }
    }

    /// The dropped capabilities, as the kernel's bit set.
    #[doc(hidden)]
    pub fn dropped(&self) -> u64 {
        bits(self.cap_drop.iter().map(String::as_str)) & !bits(self.cap_add.iter().map(String::as_str))
    }

    /// What an agent must allow for a task in `role`.
    #[doc(hidden)]
    pub fn consents(&self, role: &Role) -> Vec<Consent> {
        let devices = self.devices.iter().cloned().map(Some);
        let all = self.is_elevated().then_some(None).into_iter().chain(devices);
        all.map(|device| Consent { device, roles: Subtree::Below(role.clone()) }).collect()
    }

    /// The flags of `proffer run` that ask for it.
    #[doc(hidden)]
    pub fn flags(&self) -> String {
        let lists =
            [("--device", &self.devices), ("--cap-add", &self.cap_add), ("--cap-drop", &self.cap_drop)];
        let mut flags: Vec<String> = Vec::new();
        flags.extend(self.privileged.then(|| "--privileged".to_owned()));
        flags.extend(self.host_pid.then(|| "--pid host".to_owned()));
        for (flag, values) in lists {
            flags.extend(values.iter().map(|value| format!("{flag} {value}")));
        }
        flags.join(" ")
    }
}

fn bit(name: &str) -> Option<u64> {
    if name == ALL {
        return Some(u64::MAX);
    }
    CAPABILITIES.split(' ').position(|known| known == name).map(|number| 1 << number)
}

fn bits<'a>(names: impl Iterator<Item = &'a str>) -> u64 {
    names.filter_map(bit).fold(0, |set, one| set | one)
}

/// Parses a capability to drop, such as `NET_RAW`, `cap_net_raw` or `ALL`, and returns its canonical name.
///
/// # Errors
/// Linux has no such capability.
pub fn parse_cap_drop(text: &str) -> Result<String, String> {
    let upper = text.to_ascii_uppercase();
    let name = upper.strip_prefix("CAP_").unwrap_or(&upper);
    match bit(name) {
        Some(_) => Ok(name.to_owned()),
        None => Err(format!("`{}` is not a capability; see capabilities(7)", text.escape_debug())),
    }
}

/// Parses a capability to add, and returns its canonical name.
///
/// # Errors
/// Linux has no such capability, or there is a better way to get its effect.
pub fn parse_cap_add(text: &str) -> Result<String, String> {
    let name = parse_cap_drop(text)?;
    let instead = match name.as_str() {
        "IPC_LOCK" => "raise `memlock` in the task's rlimits (ulimit)",
        "SYS_RESOURCE" => "set the task's rlimits (ulimit)",
        "MKNOD" => "ask for the device",
        ALL => "name the capabilities, or make the task privileged",
        _ => return Ok(name),
    };
    Err(format!("{name} cannot be added: {instead} instead"))
}

/// Parses a shared device: a path below `/dev`, or a CDI name such as `vendor.com/class=name`. Docker's `PATH:PATH` and
/// `PATH:PATH:rwm` are accepted if both paths are equal.
///
/// # Errors
/// It is neither.
pub fn parse_device(text: &str) -> Result<String, String> {
    let parts: Vec<&str> = if text.starts_with('/') { text.split(':').collect() } else { vec![text] };
    let name = match parts[..] {
        [name] | [name, "rw" | "rwm"] => name,
        [name, inside] | [name, inside, "rw" | "rwm"] if name == inside => name,
        _ => {
            let text = text.escape_debug();
            return Err(format!("`{text}`: a device cannot be renamed or read-only; give only its path"));
        }
    };
    let is_word = |word: &str| {
        !matches!(word, "" | "." | "..")
            && word.bytes().all(|c| c.is_ascii_alphanumeric() || b"._-:+".contains(&c))
    };
    let is_valid = match (name.strip_prefix("/dev/"), name.split_once('=')) {
        (Some(path), _) => path.split('/').all(is_word),
        (None, Some((kind, device))) => {
            is_word(device)
                && kind.split_once('/').is_some_and(|(vendor, class)| is_word(vendor) && is_word(class))
        }
        (None, None) => false,
    };
    if !is_valid || name.len() > DEVICE_BYTES_MAX {
        let text = text.escape_debug();
        return Err(format!(
            "`{text}` is neither a path such as /dev/fuse nor a CDI name such as vendor.com/class=name"
        ));
    }
    Ok(name.to_owned())
}

/// Something that an agent allows only to some roles.
#[doc(hidden)]
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Consent {
    /// A shared device; `None` for elevated tasks.
    pub device: Option<String>,
    pub roles: Subtree,
}

impl Consent {
    /// Whether an agent with these consents gives it.
    pub fn is_given(&self, consents: &BTreeSet<Self>) -> bool {
        // A team's tasks on public agents have a role of their own.
        let tenant = match &self.roles {
            Subtree::Below(role) => role.tenant(),
            Subtree::All => None,
        };
        let covers = |roles: &Subtree| {
            roles.contains(&self.roles) || tenant.as_ref().is_some_and(|role| roles.covers(role))
        };
        consents.iter().any(|given| given.device == self.device && covers(&given.roles))
    }

    /// What an agent that does not give it lacks, to follow "does not".
    pub fn lack(&self) -> String {
        match &self.device {
            None => format!("allow privileged tasks in role {} (--privileged-roles)", self.roles),
            Some(name) => format!("share the device {name} with role {} (--shared-devices)", self.roles),
        }
    }

    /// The command that gives it on an agent's node.
    pub fn command(&self) -> String {
        // A shell would expand the default role.
        let roles = self.roles.to_string();
        let quote = if roles.contains('*') { "'" } else { "" };
        match &self.device {
            None => format!("sudo proffer admin allow --privileged-roles {quote}{roles}{quote}"),
            Some(name) => format!("sudo proffer admin allow --shared-devices {quote}{name}@{roles}{quote}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_consent_covers_a_subtree_of_roles_and_one_thing() {
        let consent = |device: Option<&str>, roles: &str| Consent {
            device: device.map(str::to_owned),
            roles: Subtree::parse(roles).unwrap(),
        };
        let given = BTreeSet::from([consent(None, "eng/ml"), consent(Some("/dev/fuse"), "/")]);
        let has = |device: Option<&str>, role: &str| consent(device, role).is_given(&given);
        assert!(has(None, "eng/ml") && has(None, "eng/ml/a") && has(None, "slave_public/eng/ml"));
        assert!(!has(None, "eng") && !has(None, "eng/mlx") && !has(None, "*"));
        assert!(has(Some("/dev/fuse"), "ops") && !has(Some("/dev/kvm"), "eng/ml"));
    }
}
