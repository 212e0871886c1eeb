//! Checks resource limits against this process's own, before the child sets them.

use crate::error::{Error, Step};
use crate::request::Limit;
use crate::sys;

/// The limits to set; an error that names the one which cannot be.
pub(crate) fn limits(wanted: &[Limit]) -> Result<Vec<(u32, libc::rlimit64)>, Error> {
    let mut limits = Vec::with_capacity(wanted.len() + 1);
    for &Limit { resource, soft, hard } in wanted {
        let allowed = own_limit(resource)?.rlim_max;
        let refused = |which: &str, amount: u64, of: &str, most: u64| {
            let text =
                format!("{}: {which} {} exceeds the {of} {}", name(resource), Unit(amount), Unit(most));
            Err(Error::at(Step::Rlimit, text, libc::EPERM))
        };
        let hard = match hard {
            Some(hard) if hard > allowed => {
                return refused("the hard limit", hard, "machine's hard limit of", allowed);
            }
            Some(hard) if soft > hard => return refused("the soft limit", soft, "hard limit of", hard),
            Some(hard) => hard,
            None if soft > allowed => {
                return refused("the soft limit", soft, "machine's hard limit of", allowed);
            }
            None => allowed,
        };
        limits.push((resource, libc::rlimit64 { rlim_cur: soft, rlim_max: hard }));
    }
    if wanted.iter().all(|limit| limit.resource != libc::RLIMIT_NOFILE) {
        let hard = own_limit(libc::RLIMIT_NOFILE)?.rlim_max;
        limits.push((libc::RLIMIT_NOFILE, libc::rlimit64 { rlim_cur: NOFILE.min(hard), rlim_max: hard }));
    }
    Ok(limits)
}

/// The soft limit of descriptors when none is asked for.
const NOFILE: u64 = 1024;

fn own_limit(resource: u32) -> Result<libc::rlimit64, Error> {
    let mut own = libc::rlimit64 { rlim_cur: 0, rlim_max: 0 };
    // SAFETY: `own` is written by the call.
    match unsafe { libc::getrlimit64(resource, &mut own) } {
        -1 => Err(Error::at(Step::Rlimit, name(resource), sys::errno())),
        _ => Ok(own),
    }
}

fn name(resource: u32) -> String {
    let name = match resource {
        libc::RLIMIT_AS => "RLIMIT_AS",
        libc::RLIMIT_CORE => "RLIMIT_CORE",
        libc::RLIMIT_CPU => "RLIMIT_CPU",
        libc::RLIMIT_DATA => "RLIMIT_DATA",
        libc::RLIMIT_FSIZE => "RLIMIT_FSIZE",
        libc::RLIMIT_LOCKS => "RLIMIT_LOCKS",
        libc::RLIMIT_MEMLOCK => "RLIMIT_MEMLOCK",
        libc::RLIMIT_MSGQUEUE => "RLIMIT_MSGQUEUE",
        libc::RLIMIT_NICE => "RLIMIT_NICE",
        libc::RLIMIT_NOFILE => "RLIMIT_NOFILE",
        libc::RLIMIT_NPROC => "RLIMIT_NPROC",
        libc::RLIMIT_RSS => "RLIMIT_RSS",
        libc::RLIMIT_RTPRIO => "RLIMIT_RTPRIO",
        libc::RLIMIT_RTTIME => "RLIMIT_RTTIME",
        libc::RLIMIT_SIGPENDING => "RLIMIT_SIGPENDING",
        libc::RLIMIT_STACK => "RLIMIT_STACK",
        other => return format!("limit {other}"),
    };
    name.to_owned()
}

/// A limit's amount as people read it.
struct Unit(u64);

impl std::fmt::Display for Unit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.0 == libc::RLIM_INFINITY { f.write_str("(unlimited)") } else { self.0.fmt(f) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_beyond_the_machines_are_refused_by_name() {
        let own = own_limit(libc::RLIMIT_NOFILE).expect("own limit").rlim_max;
        let limit = |soft, hard| limits(&[Limit { resource: libc::RLIMIT_NOFILE, soft, hard }]);
        let set = limit(10, Some(20)).expect("within");
        assert_eq!((set[0].1.rlim_cur, set[0].1.rlim_max), (10, 20));
        assert_eq!(limit(10, None).expect("within")[0].1.rlim_max, own);
        let refused = |soft, hard| limit(soft, hard).expect_err("beyond").to_string();
        let text = refused(30, Some(20));
        assert!(text.contains("RLIMIT_NOFILE: the soft limit 30 exceeds the hard limit of 20"), "{text}");
        if own < libc::RLIM_INFINITY {
            let of = format!("exceeds the machine's hard limit of {own}");
            for (text, what) in [
                (refused(own + 1, None), format!("the soft limit {} {of}", own + 1)),
                (refused(1, Some(own + 1)), format!("the hard limit {} {of}", own + 1)),
                (refused(1, Some(u64::MAX)), format!("the hard limit (unlimited) {of}")),
            ] {
                assert!(text.contains(&what), "{text}");
            }
        }
        let unknown =
            limits(&[Limit { resource: 99, soft: 1, hard: None }]).expect_err("unknown").to_string();
        assert!(unknown.contains("limit 99"), "{unknown}");
        assert_eq!(limits(&[]).expect("the default")[0].1.rlim_cur, NOFILE.min(own));
    }
}
