//! Starts containers: one `clone3`, a fixed order of set-up steps, one `execve`.
//!
//! The crate is not asynchronous, knows nothing of tasks and frameworks, does not make or remove cgroups, and never
//! allocates between clone and exec. It is written for a single-threaded supervisor that must not block: [`spawn`]
//! returns as soon as the container's init is cloned, and everything after that is reported through init's status
//! socket ([`Container::event`]).
//!
//! A container of [`Isolation::Linux`] enters a [`Template`], a mount namespace built once per supervisor in
//! which the host's root is read-only and every place where a host socket or a secret may lie is covered. Instead of the
//! host's files it may have a root of its own ([`Request::root`]), which [`Roots`] makes from the layers of an image. That
//! part is for the agent, and may be used by many threads.
//! With [`Isolation::Process`] the same init runs without namespaces, as a subreaper. That needs no root and isolates
//! nothing.
//!
//! The order of the steps in `child.rs` matters; the reasons are given there.
//!
//! Known escapes from other container runtimes, and what prevents them here:
//!
//! | vulnerability | prevented by |
//! |---|---|
//! | CVE-2016-9962 | a process that enters a container is undumpable and has closed its descriptors before: `child.rs`, `join.rs` |
//! | CVE-2019-5736, CVE-2019-0204 | the supervisor runs from a read-only mount: `reexec.rs` |
//! | CVE-2019-16884, CVE-2019-19921, CVE-2023-27561, CVE-2023-28642 | a new /proc, mounted on a directory of ours and moved into an image by descriptor: `view.rs` |
//! | CVE-2021-30465, CVE-2024-45310 | mounts are moved by descriptor, onto directories that no task can change: `view.rs`, `root/volumes.rs`, `graft.rs` |
//! | CVE-2018-15664, CVE-2019-14271 | the links of an image are followed within it, one name at a time, before anything runs: `root/place.rs` |
//! | CVE-2021-43784 | no message to parse: the child reads a copy of its parent's memory: `request.rs` |
//! | CVE-2022-29162 | no capability is inheritable except by `binds_low_ports`, and no_new_privs is set except by `allows_setuid`: `child.rs` |
//! | CVE-2022-0492, CVE-2023-25809 | a cgroup namespace; of cgroup file systems only its own groups, read-only: `view.rs`, `cgroups.rs` |
//! | CVE-2022-0185, CVE-2022-0847 and other kernel vulnerabilities | seccomp filters and user namespaces: `seccomp`, `user_namespace.rs` |
//! | CVE-2024-21626 | descriptors are closed before the working directory is entered, which must lie inside the container: `payload.rs` |
//! | CVE-2025-31133, CVE-2025-52881, CVE-2025-62161, CVE-2025-62596 | masks come from the template, not from the container: `view.rs` |
//! | CVE-2025-52565 | the terminal is opened by descriptor and checked to be a devpts: `payload.rs` |
//! | CVE-2024-0132, CVE-2025-23266 | there are no hooks that run on the host |
//! | CVE-2020-15257 | no abstract sockets: only socket pairs, and paths that containers cannot see: `spawn.rs`, `template.rs` |

// Everything here is system calls on raw descriptors and memory shared across clone.
#![allow(unsafe_code)]

mod apparmor;
mod arena;
mod bare;
pub mod beneath;
mod build_id;
mod capabilities;
mod cgroups;
mod child;
mod confine;
mod container;
mod dev;
mod error;
mod graft;
pub mod heap;
mod hold;
pub mod host_mounts;
mod image_user;
mod init;
mod join;
pub mod kernel;
pub mod kernel_file;
mod network;
mod payload;
pub mod proc;
mod reexec;
mod request;
mod resolve;
mod rlimits;
mod root;
pub mod seccomp;
pub mod seqpacket;
mod signals;
mod spawn;
mod sys;
mod template;
mod tree;
mod user_namespace;
mod view;

pub use build_id::build_id;
pub use capabilities::Privileges;
pub use confine::{close_descriptors, drop_capabilities, give_up_rights};
pub use container::{Container, Event, Signalled};
pub use dev::{DeviceNode, device_tree};
pub use error::{Error, Step};
pub use graft::{GRAFTS_MAX, Graft, Missing, SHADOW_ENTRIES_MAX, graft_failure, is_graft_target};
pub use image_user::{User, UserError};
pub use join::{Joined, join, reap_dropped, release_tracees};
pub use network::loopback_network;
pub use reexec::execute_read_only;
pub use request::{
    Call, EXECUTOR_PATH, GROUP_PATH, INHERITED_MAX, Isolation, Limit, MOUNTS_MAX, Mount, Request,
    SANDBOX_PATH, Sandbox, WindowSize,
};
pub use resolve::open_confined;
pub use root::{
    LAYERS_MAX, Owners, RootDir, RootFile, RootLink, RootMount, RootSource, RootSpec, RootUpper, Roots,
    make_read_only, shift_owners,
};
pub use spawn::spawn;
pub use template::{ETC_FILES, Template, shown_mounts, socket_places};
pub use user_namespace::{IdRange, UserNamespace, detached_mount, supports_idmap};
