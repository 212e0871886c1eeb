//! Joins that cannot succeed: each says why, and leaves nothing on the machine.

use std::net::TcpListener;

use super::*;

/// A secured cluster, and the token of its administrator.
fn secured(dir: &Path) -> (Dev, String) {
    let port = free_port();
    let mut command = dev(dir, port);
    command.arg("--secure");
    let mut dev = Dev::begin(command, port);
    let mut line = String::new();
    dev.stdout.read_line(&mut line).expect("it prints");
    let (_, token) = line.trim().split_once("PROFFER_TOKEN=").unwrap_or_else(|| panic!("{line}"));
    let token = token.to_owned();
    (dev, token)
}

fn join(address: &str, token: &str, dir: &Path) -> Output {
    let mut command = Command::new(PROFFER);
    command.args(["join", address, token, "--config-dir"]).arg(dir.join("etc"));
    command.arg("--work-dir").arg(dir.join("work")).arg("--log-dir").arg(dir.join("log"));
    command.stdin(Stdio::null()).output().expect("it is built")
}

#[test]
fn a_join_that_cannot_succeed_says_why_and_writes_nothing() {
    if !is_built() {
        return;
    }
    let (_temporary, dir) = directory();
    let (_other_temporary, other_dir) = directory();
    let (dev, admin) = secured(&dir);
    let (other, other_admin) = secured(&other_dir);
    let made = |dev: &Dev, admin: &str, flags: &[&str]| {
        let words = [&["auth", "join-token", "-o", "json"], flags].concat();
        let output = dev.command(&words).env("PROFFER_TOKEN", admin).output().expect("it is built");
        let made: Value =
            serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{}", text(&output.stderr)));
        made["token"].as_str().expect("a token").to_owned()
    };
    let good = made(&dev, &admin, &["--agent"]);
    let expired = made(&dev, &admin, &["--agent", "--ttl", "1ms"]);
    let revoked = made(&dev, &admin, &["--master"]);
    let ended = dev.command(&["auth", "revoke", &revoked]).env("PROFFER_TOKEN", &admin).output();
    assert!(ended.expect("it is built").status.success());
    let foreign = made(&other, &other_admin, &["--agent"]);
    let mistyped = good.replacen("pfj_", "pfj_7", 1);

    let here = format!("127.0.0.1:{}", dev.port);
    let agent = format!("127.0.0.1:{}", dev.port + 10);
    // Accepts connections and says nothing.
    let silent = TcpListener::bind("127.0.0.1:0").expect("a port");
    let silent = (silent.local_addr().expect("its address").to_string(), silent);
    let cases: [(&str, &str, i32, &str); 8] = [
        (&here, &expired, 4, "expired at 20"),
        (&here, &revoked, 4, "was revoked"),
        (&here, &foreign, 4, "another cluster"),
        (&here, &mistyped, 2, "mistyped"),
        (&here, &good[..40], 2, "truncated"),
        (&here, &admin, 2, "account token"),
        (&agent, &good, 5, "does not speak TLS"),
        (&silent.0, &good, 5, "no answer"),
    ];
    let (_machine_temporary, machine) = directory();
    for (address, token, code, says) in cases {
        let output = join(address, token, &machine);
        let errors = text(&output.stderr);
        assert!(
            output.status.code() == Some(code) && errors.contains(says),
            "{says}: {:?} {errors}",
            output.status
        );
        assert!(!machine.exists(), "{says}: something was written");
        assert!(!errors.contains(token), "{errors}");
    }
    dev.stop();
    other.stop();
}
