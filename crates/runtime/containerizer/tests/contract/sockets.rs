//! The metadata policy and the address translation. The containers have only a loopback of their own.

use proffer_containerizer::{Event, Isolation, SocketRules, Translation};
use proffer_types::Role;
use proffer_types::container::Network;
use proffer_types::metadata::Policy;

use crate::bench::{Bench, Program};

const SCRIPT: &str = r#"python3 -c '
from socket import *
def multipath(family):
    try: return socket(family, SOCK_STREAM, 262)
    except OSError: return socket(family)
def denied(host, port):
    family, count = AF_INET6 if ":" in host else AF_INET, 0
    for call in (
        lambda: socket(family).connect((host, port)),
        lambda: multipath(family).connect((host, port)),
        lambda: socket(family).sendto(b"x", MSG_FASTOPEN, (host, port)),
        lambda: socket(family, SOCK_DGRAM).connect((host, port)),
        lambda: socket(family, SOCK_DGRAM).sendto(b"x", (host, port)),
    ):
        try: call()
        except OSError as error: count += isinstance(error, PermissionError)
    return count
for host in "127.7.7.7", "::ffff:127.7.7.7", "::1":
    print(denied(host, 80), end="")
    assert denied(host, 53) + denied(host, 123) + denied("127.7.8.7", 80) == 0
for family, host in (AF_INET, "203.0.113.9"), (AF_INET6, "::ffff:203.0.113.9"):
    server = socket(family)
    server.bind((host, 0))
    server.listen()
    own = server.getsockname()
    assert own[0] == host and create_connection(own[:2]).getpeername() == own
    create_connection(("127.9.9.9", own[1]))
' 2>&1"#;

#[test]
fn socket_rules_follow_the_role_of_each_container() {
    let Some(mut bench) = Bench::real(Isolation::Linux) else { return };
    bench.agent().probe_socket_rules().expect("a socket filter");
    let rules = SocketRules {
        metadata: Policy::new(Some("eng"), Some("127.7.7.0/24,::1")).into(),
        translation: Some(Translation { advertised: [203, 0, 113, 9].into(), local: [127, 9, 9, 9].into() }),
    };
    bench.agent().set_socket_rules(rules, Vec::new());
    // The second leaves so little memory that the third reuses its cgroup.
    for (role, script, expected) in [("eng", SCRIPT, "000"), ("eng", "true", ""), ("ops", SCRIPT, "555")] {
        let mut spec = bench.spec(&Program::Script(script));
        (spec.role, spec.container.network) = (Role::new(role).expect("a role"), Network::None);
        bench.deliver(&spec);
        assert!(matches!(bench.of(spec.launch), Event::Started { .. }));
        bench.end(spec.launch);
        assert_eq!(bench.output(spec.launch), expected, "{role}");
        bench.forget(spec.launch);
    }
    bench.close();
}
