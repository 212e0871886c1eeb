//! Settings of the caller's network namespace.

use std::io;
use std::path::Path;

use crate::Error;

const IPV4: &str = "/proc/sys/net/ipv4";
const IPV6: &str = "/proc/sys/net/ipv6";

/// Writes a setting of IPv4, such as `conf/eth0/forwarding`.
pub(crate) fn write_ipv4(setting: &str, value: &str) -> Result<(), Error> {
    write(&Path::new(IPV4).join(setting), value)
}

/// Writes a setting of IPv6, if the kernel has that.
pub(crate) fn write_ipv6(setting: &str, value: &str) -> Result<(), Error> {
    match write(&Path::new(IPV6).join(setting), value) {
        Err(Error::Path { source, .. }) if source.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}

/// Reads a setting of IPv4 that is a number.
pub(crate) fn read_ipv4(setting: &str) -> Result<i32, Error> {
    let path = Path::new(IPV4).join(setting);
    let text = std::fs::read_to_string(&path);
    let number = text.and_then(|text| text.trim().parse().map_err(io::Error::other));
    number.map_err(|source| Error::Path { operation: "read", path, source })
}

fn write(path: &Path, value: &str) -> Result<(), Error> {
    // Without O_TRUNC, which costs a look at the directory above.
    let written = std::fs::File::options()
        .write(true)
        .open(path)
        .and_then(|mut file| io::Write::write_all(&mut file, value.as_bytes()));
    written.map_err(|source| Error::Path { operation: "write", path: path.to_owned(), source })
}
