//! Limits the devices that a container may open to its own and the harmless ones: null, zero, full, random, urandom, tty, ptmx
//! and terminals. No container with these rules may create a device node.
//!
//! This is a second line of defence. Containers have no capability to create nodes, and every mount that they can write to
//! has `nodev`.

use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::path::Path;

use proffer_launcher::DeviceNode;

use super::bpf::*;
use super::{read, write};
use crate::Error;

/// Character devices by major and minor number; `None` is any minor number.
const ALLOWED: [(u32, Option<u32>); 15] = [
    // null, zero, full, random, urandom
    (1, Some(3)),
    (1, Some(5)),
    (1, Some(7)),
    (1, Some(8)),
    (1, Some(9)),
    // tty, ptmx
    (5, Some(0)),
    (5, Some(2)),
    // Terminals (/dev/pts): majors 136 to 143.
    (136, None),
    (137, None),
    (138, None),
    (139, None),
    (140, None),
    (141, None),
    (142, None),
    (143, None),
];

/// v1: sets the rules of a group. A group that has them already is left alone, because while they are being set containers
/// can open no device.
pub(super) fn set_v1(dir: &Path, own: &[DeviceNode]) -> Result<(), Error> {
    let wanted = ALLOWED.iter().map(|(major, minor)| match minor {
        Some(minor) => format!("c {major}:{minor} rw"),
        None => format!("c {major}:* rw"),
    });
    let own = own.iter().map(|node| {
        let (kind, access) = (if node.is_block { 'b' } else { 'c' }, if node.writable { "rw" } else { "r" });
        format!("{kind} {}:{} {access}", node.major, node.minor)
    });
    let wanted: BTreeSet<String> = wanted.chain(own).collect();
    let present: BTreeSet<String> = read(dir.join("devices.list"))?.lines().map(str::to_owned).collect();
    if present == wanted {
        return Ok(());
    }
    write(&dir.join("devices.deny"), "a")?;
    wanted.iter().try_for_each(|rule| write(&dir.join("devices.allow"), rule))
}

/// v2: the rules as a BPF program, which can be attached to any number of groups.
#[derive(Debug)]
pub(super) struct Program(OwnedFd);

const BPF_PROG_TYPE_CGROUP_DEVICE: u32 = 15;
const BPF_CGROUP_DEVICE: u32 = 6;

impl Program {
    /// Loads the program into the kernel.
    pub(super) fn load(own: &[DeviceNode]) -> Result<Self, Error> {
        load(*b"proffer_devices\0", BPF_PROG_TYPE_CGROUP_DEVICE, 0, &program(own))
            .map(Self)
            .map_err(|source| Error::System { operation: "load the devices' program (bpf)", source })
    }

    /// Applies the program to a group and all below it, until the group is removed.
    pub(super) fn attach(&self, dir: &Path) -> Result<(), Error> {
        std::fs::File::open(dir)
            .and_then(|group| attach(&group, BPF_CGROUP_DEVICE, &self.0, ALLOW_MULTI))
            .map_err(|source| Error::Path {
                operation: "attach the devices' program to",
                path: dir.into(),
                source,
            })
    }
}

/// `access_type` of `struct bpf_cgroup_dev_ctx` has the type of device in its lower 16 bits, and the access in its upper.
const BLOCK_TYPE: i32 = 1;
const CHARACTER: i32 = 2;
const MAKE_NODE: i32 = 1;
const WRITE_ACCESS: i32 = 4;

/// The program's instructions. It returns 1 to allow an access, 0 to deny it.
fn program(own: &[DeviceNode]) -> Vec<Instruction> {
    let mut program = vec![
        instruction(LOAD_WORD, 2, 1, 0, 0),
        instruction(COPY_32, 3, 2, 0, 0),
        instruction(AND_32, 2, 0, 0, 0xffff),
        instruction(SHIFT_RIGHT_32, 3, 0, 0, 16),
        instruction(LOAD_WORD, 4, 1, 4, 0),
        instruction(LOAD_WORD, 5, 1, 8, 0),
    ];
    // Jumps whose offsets are filled in at the end, when the targets are known.
    let (mut to_deny, mut to_allow) = (vec![program.len()], Vec::new());
    program.push(instruction(JUMP_IF_ANY_BIT, 3, 0, 0, MAKE_NODE));
    for node in own {
        // Each of the first three skips to the next node.
        program.extend([
            instruction(JUMP_UNLESS_EQUAL, 2, 0, 3, if node.is_block { BLOCK_TYPE } else { CHARACTER }),
            instruction(JUMP_IF_ANY_BIT, 3, 0, 2, if node.writable { MAKE_NODE } else { WRITE_ACCESS }),
            instruction(JUMP_UNLESS_EQUAL, 4, 0, 1, node.major as i32),
        ]);
        to_allow.push(program.len());
        program.push(instruction(JUMP_IF_EQUAL, 5, 0, 0, node.minor as i32));
    }
    to_deny.push(program.len());
    program.push(instruction(JUMP_UNLESS_EQUAL, 2, 0, 0, CHARACTER));
    for (major, minor) in ALLOWED {
        if let Some(minor) = minor {
            program.push(instruction(JUMP_UNLESS_EQUAL, 4, 0, 1, major as i32));
            to_allow.push(program.len());
            program.push(instruction(JUMP_IF_EQUAL, 5, 0, 0, minor as i32));
        } else {
            to_allow.push(program.len());
            program.push(instruction(JUMP_IF_EQUAL, 4, 0, 0, major as i32));
        }
    }
    let deny = program.len();
    program.extend([instruction(SET, 0, 0, 0, 0), instruction(EXIT, 0, 0, 0, 0)]);
    let allow = program.len();
    program.extend([instruction(SET, 0, 0, 0, 1), instruction(EXIT, 0, 0, 0, 0)]);
    for (jumps, target) in [(&mut to_deny, deny), (&mut to_allow, allow)] {
        for at in jumps.iter() {
            program[*at].offset = (target - at - 1) as i16;
        }
    }
    program
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use super::*;

    /// What the program says of an access: kind, what is wanted, major, minor.
    fn allows(kind: u32, access: u32, major: u32, minor: u32) -> bool {
        let context = [access << 16 | kind, major, minor];
        let node = |is_block, major, minor, writable| DeviceNode {
            path: PathBuf::new(),
            is_block,
            major,
            minor,
            writable,
        };
        let program = program(&[node(true, 7, 3, true), node(false, 195, 1, false)]);
        let mut registers = [0u32; 6];
        let mut at = 0;
        loop {
            let Instruction { code, registers: names, offset, immediate } = program[at];
            let (dst, src) = (usize::from(names & 15), usize::from(names >> 4));
            at += 1;
            let value = immediate as u32;
            let jump = match code {
                LOAD_WORD => {
                    registers[dst] = context[offset as usize / 4];
                    false
                }
                COPY_32 => {
                    registers[dst] = registers[src];
                    false
                }
                AND_32 => {
                    registers[dst] &= value;
                    false
                }
                SHIFT_RIGHT_32 => {
                    registers[dst] >>= value;
                    false
                }
                SET => {
                    registers[dst] = value;
                    false
                }
                JUMP_IF_EQUAL => registers[dst] == value,
                JUMP_UNLESS_EQUAL => registers[dst] != value,
                JUMP_IF_ANY_BIT => registers[dst] & value != 0,
                EXIT => return registers[0] == 1,
                other => panic!("{other:#x}"),
            };
            if jump {
                at += offset as usize;
            }
        }
    }

    #[test]
    fn the_program_allows_what_is_listed_and_nothing_else() {
        const BLOCK: u32 = 1;
        const READ: u32 = 2;
        const WRITE: u32 = 4;
        const CHAR: u32 = 2;
        for (major, minor) in [(1, 3), (1, 5), (1, 7), (1, 8), (1, 9), (5, 0), (5, 2), (136, 0), (143, 99)] {
            assert!(allows(CHAR, READ, major, minor) && allows(CHAR, READ | WRITE, major, minor));
            assert!(!allows(CHAR, 1, major, minor) && !allows(CHAR, 1 | READ, major, minor), "mknod");
            assert!(!allows(BLOCK, READ, major, minor));
        }
        assert!(allows(BLOCK, READ | WRITE, 7, 3) && !allows(BLOCK, 1, 7, 3), "its own, but no mknod");
        assert!(!allows(BLOCK, READ, 7, 4) && !allows(CHAR, READ, 7, 3) && !allows(BLOCK, READ, 8, 3));
        assert!(allows(CHAR, READ, 195, 1) && !allows(CHAR, READ | WRITE, 195, 1), "read-only");
        // mem, port, kmsg, console, the first tty, fuse, kvm's neighbour, vda as a character device
        for (major, minor) in [(1, 1), (1, 4), (1, 11), (5, 1), (4, 0), (10, 229), (144, 3), (254, 0), (3, 3)]
        {
            assert!(!allows(CHAR, READ, major, minor), "{major}:{minor}");
        }
    }

    #[test]
    fn the_kernel_takes_the_program_and_obeys_it() {
        let top = ["/sys/fs/cgroup", "/sys/fs/cgroup/unified"].map(PathBuf::from);
        let Some(root) = top.into_iter().find(|root| root.join("cgroup.controllers").exists()) else {
            eprintln!("SKIPPED: no cgroup v2 tree here");
            return;
        };
        if !rustix::process::geteuid().is_root() {
            eprintln!("SKIPPED: loading a program needs root");
            return;
        }
        let dir = root.join(format!("proffer-test-devices-{}", std::process::id()));
        std::fs::create_dir(&dir).expect("made");
        let outcome = Program::load(&[]).and_then(|program| program.attach(&dir));
        let script = "echo 0 >$0/cgroup.procs && true </dev/null && echo x >/dev/zero && ! true </dev/kmsg && \
                      ! true </dev/mem && ! mknod $1 c 1 3";
        let node = std::env::temp_dir().join(format!("proffer-test-node-{}", std::process::id()));
        let status = std::process::Command::new("sh").args(["-c", script]).args([&dir, &node]).status();
        let _ = std::fs::remove_file(&node);
        let deadline = std::time::Instant::now() + std::time::Duration::from_secs(10);
        while std::fs::remove_dir(&dir).is_err() && std::time::Instant::now() < deadline {
            std::thread::yield_now();
        }
        outcome.expect("loaded and attached");
        assert!(status.expect("run").success());
        assert!(!dir.exists());
    }
}
