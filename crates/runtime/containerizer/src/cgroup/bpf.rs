//! Loads BPF programs and attaches them to cgroups, where they stay after this process has exited.

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd, FromRawFd, OwnedFd};

const BPF_PROG_LOAD: libc::c_long = 5;
const BPF_PROG_ATTACH: libc::c_long = 8;
const BPF_PROG_DETACH: libc::c_long = 9;
/// It replaces the group's program atomically, and yields to that of a group below.
pub(super) const ALLOW_OVERRIDE: u32 = 1;
/// Programs attached to groups above apply as well.
pub(super) const ALLOW_MULTI: u32 = 2;

/// The beginning of `union bpf_attr` for BPF_PROG_LOAD; the kernel takes the rest for zero.
#[derive(Default)]
#[repr(C)]
struct Load {
    prog_type: u32,
    insn_cnt: u32,
    insns: u64,
    license: u64,
    log_level: u32,
    log_size: u32,
    log_buf: u64,
    kern_version: u32,
    prog_flags: u32,
    prog_name: [u8; 16],
    prog_ifindex: u32,
    expected_attach_type: u32,
}

/// The beginning of `union bpf_attr` for BPF_PROG_ATTACH.
#[derive(Default)]
#[repr(C)]
struct Attach {
    target_fd: u32,
    attach_bpf_fd: u32,
    attach_type: u32,
    attach_flags: u32,
    replace_bpf_fd: u32,
}

pub(super) fn load(name: [u8; 16], kind: u32, hook: u32, program: &[Instruction]) -> io::Result<OwnedFd> {
    let attr = Load {
        prog_type: kind,
        insn_cnt: program.len() as u32,
        insns: program.as_ptr().addr() as u64,
        license: c"".as_ptr().addr() as u64,
        prog_name: name,
        expected_attach_type: hook,
        ..Load::default()
    };
    let fd = bpf(BPF_PROG_LOAD, &attr)?;
    // SAFETY: just opened and owned by nobody else.
    Ok(unsafe { OwnedFd::from_raw_fd(fd) })
}

pub(super) fn attach(group: &File, hook: u32, program: &OwnedFd, flags: u32) -> io::Result<()> {
    let attr = Attach {
        target_fd: group.as_raw_fd() as u32,
        attach_bpf_fd: program.as_raw_fd() as u32,
        attach_type: hook,
        attach_flags: flags,
        replace_bpf_fd: 0,
    };
    bpf(BPF_PROG_ATTACH, &attr).map(drop)
}

/// Removes the program that was attached with [`ALLOW_OVERRIDE`], if there is one.
pub(super) fn detach(group: &File, hook: u32) -> io::Result<()> {
    let attr = Attach { target_fd: group.as_raw_fd() as u32, attach_type: hook, ..Attach::default() };
    match bpf(BPF_PROG_DETACH, &attr) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        _ => Ok(()),
    }
}

fn bpf<T>(command: libc::c_long, attr: &T) -> io::Result<i32> {
    // SAFETY: the kernel reads `attr`, whose size it is told, and what it points to, which outlives the call.
    let result = unsafe { libc::syscall(libc::SYS_bpf, command, std::ptr::from_ref(attr), size_of::<T>()) };
    if result < 0 { Err(io::Error::last_os_error()) } else { Ok(result as i32) }
}

/// `struct bpf_insn`.
#[derive(Clone, Copy, Debug)]
#[repr(C)]
pub(super) struct Instruction {
    pub(super) code: u8,
    /// The destination register in the lower 4 bits, the source register in the upper 4.
    pub(super) registers: u8,
    pub(super) offset: i16,
    pub(super) immediate: i32,
}

pub(super) const fn instruction(code: u8, dst: u8, src: u8, offset: i16, immediate: i32) -> Instruction {
    Instruction { code, registers: dst | src << 4, offset, immediate }
}

pub(super) const LOAD_WORD: u8 = 0x61;
pub(super) const COPY_32: u8 = 0xbc;
pub(super) const AND_32: u8 = 0x54;
pub(super) const SHIFT_RIGHT_32: u8 = 0x74;
pub(super) const JUMP_IF_EQUAL: u8 = 0x15;
pub(super) const JUMP_UNLESS_EQUAL: u8 = 0x55;
pub(super) const JUMP_IF_ANY_BIT: u8 = 0x45;
pub(super) const SET: u8 = 0xb7;
pub(super) const EXIT: u8 = 0x95;
pub(super) const STORE_WORD: u8 = 0x63;
pub(super) const JUMP_UNLESS_EQUAL_32: u8 = 0x56;
