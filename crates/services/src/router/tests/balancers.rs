//! The proxy behind a load balancer, and HAProxy's versions.

use std::net::{Ipv4Addr, Ipv6Addr};

use proffer_types::settings::Name;

use super::*;
use crate::router::config::Servers;

const ECHO: &str = "GET /echo HTTP/1.1\r\nhost: a.com\r\nconnection: close\r\n\r\n";
const HEALTH: &str = "/_proffer/health";

async fn served_by(name: &'static str, mut routes: Vec<Route>, options: Options) -> Table {
    let server = backend(name, Arc::new(Semaphore::new(0)), Arc::new(Semaphore::new(0))).await;
    routes.iter_mut().for_each(|route| route.servers = [(name.into(), server)].into());
    Table { routes, options: Some(options), ..Table::default() }
}

async fn last_request(mut stream: TcpStream, request: &[u8]) -> String {
    let mut response = String::new();
    drop(stream.write_all(request).await);
    drop(stream.read_to_string(&mut response).await);
    response
}

#[tokio::test]
async fn the_health_path_shadows_no_route_and_fails_before_a_stop() {
    let Some((_dir, mut router, routes)) =
        web_router("the_health_path_shadows_no_route_and_fails_before_a_stop", 19_100)
    else {
        return;
    };
    let mut table =
        served_by("web", routes, Options { stop_delay_ms: Some(3_600_000), ..Options::default() }).await;
    settle(&mut router, &table).await;
    assert!(get(at(19_180), "a.com", HEALTH).await.ends_with("web"));
    assert!(router.leave().await, "nothing has checked it");
    // As at a shutdown while the agent is down.
    router.current.as_ref().unwrap().signal(Signal::TERM);
    assert!(get(at(19_180), "10.0.0.1", HEALTH).await.starts_with("HTTP/1.1 200"));
    table.options.as_mut().unwrap().health_path = Some("/up".into());
    settle(&mut router, &table).await;
    assert!(!router.leave().await, "its previous process was checked");
    settle(&mut router, &table).await;
    let response = get(at(19_180), "10.0.0.1", "/up").await;
    assert!(response.starts_with("HTTP/1.1 503") && response.ends_with("stopping\n"), "{response}");
    assert!(get(at(19_180), "a.com", "/up").await.ends_with("web"));
    table.options.as_mut().unwrap().stop_delay_ms = Some(0);
    router.step(&table).await;
    assert!(router.leave().await);
}

#[tokio::test]
async fn connections_are_refused_while_haproxy_cannot_start() {
    let test = "connections_are_refused_while_haproxy_cannot_start";
    let Some((dir, mut router, routes)) = web_router(test, 19_800) else { return };
    let table = served_by("web", routes, Options::default()).await;
    let obstacle = dir.path().join("haproxy.cfg");
    std::fs::create_dir(&obstacle).unwrap();
    assert!(!router.step(&table).await.serving);
    for port in [19_880, 19_801] {
        let error = TcpStream::connect(at(port)).await.unwrap_err();
        assert_eq!(error.kind(), std::io::ErrorKind::ConnectionRefused);
    }
    std::fs::remove_dir(&obstacle).unwrap();
    settle(&mut router, &table).await;
    for port in [19_880, 19_801] {
        assert!(get(at(port), "a.com", "/").await.ends_with("web"));
    }
}

#[tokio::test]
async fn an_idle_connection_outlives_its_process_and_instances() {
    let test = "an_idle_connection_outlives_its_process_and_instances";
    let Some((dir, mut router, routes)) = web_router(test, 19_200) else { return };
    let options = Options { keep_alive_ms: Some(3_600_000), ..Options::default() };
    settle(&mut router, &served_by("old", routes.clone(), options).await).await;
    let config = std::fs::read_to_string(dir.path().join("haproxy.cfg")).unwrap();
    assert!(
        config.contains("timeout http-keep-alive 3600000\n") && config.contains("timeout client 3600000\n")
    );
    if !config.contains(config::IDLE_CLOSE) {
        return println!("SKIPPED: {test}: this HAProxy closes idle connections when it is replaced");
    }
    let idle = async |port| {
        let (mut stream, mut seen) = (TcpStream::connect(at(port)).await.unwrap(), Vec::new());
        stream.write_all(b"GET / HTTP/1.1\r\nhost: a.com\r\n\r\n").await.unwrap();
        while !seen.ends_with(b"old") {
            seen.push(stream.read_u8().await.unwrap());
        }
        stream
    };
    let (first, second, third) = (idle(19_280).await, idle(19_280).await, idle(19_201).await);
    let mut table = served_by("new", routes, Options::default()).await;
    table.routes[0].ports.clear();
    router.step(&table).await;
    assert_eq!(router.starts, 2);
    assert!(last_request(first, b"GET / HTTP/1.1\r\nhost: a.com\r\n\r\n").await.ends_with("new"));
    let seen = last_request(second, ECHO.as_bytes()).await;
    assert_eq!(seen.matches("x-forwarded-").count(), 3, "{seen}");
    assert!(seen.contains("for: 127.") && seen.contains("port: 19280"), "{seen}");
    assert_eq!(last_request(third, ECHO.as_bytes()).await, "", "its port is gone");
}

#[tokio::test]
async fn only_listed_balancers_speak_the_proxy_protocol() {
    let Some((dir, mut router, routes)) =
        web_router("only_listed_balancers_speak_the_proxy_protocol", 19_300)
    else {
        return;
    };
    let socket = tokio::net::UnixListener::bind(dir.path().join(channel::SOCKET)).unwrap();
    tokio::spawn(router.channel.clone().serve(socket, <[u8]>::to_vec));
    let text = &b"PROXY TCP4 192.0.2.1 192.0.2.2 1234 80\r\n"[..];
    let binary = &b"\r\n\r\n\0\r\nQUIT\n\x21\x11\0\x0c\xc0\0\x02\x01\xc0\0\x02\x02\x04\xd2\0\x50"[..];
    for (first, is_listed) in [(127, true), (10, false)] {
        let options = Options { proxy_protocol: vec![([first, 0, 0, 0].into(), 8)], ..Options::default() };
        settle(&mut router, &served_by("web", routes.clone(), options).await).await;
        for (port, header) in [(19_380, text), (19_301, binary), (19_380, &[])] {
            let stream = TcpStream::connect(at(port)).await.unwrap();
            let seen = last_request(stream, &[header, ECHO.as_bytes()].concat()).await;
            assert_eq!(seen.starts_with("HTTP/1.1 200"), is_listed != header.is_empty(), "{seen}");
            assert_eq!(seen.contains("x-forwarded-for: 192.0.2.1\r"), is_listed && !header.is_empty());
        }
        assert_eq!(router.channel.exchange(at(0).ip(), b"table".to_vec()).await.unwrap(), b"table");
    }
}

#[tokio::test]
async fn visitors_use_ipv6_and_ipv4_does_not_depend_on_it() {
    let test = "visitors_use_ipv6_and_ipv4_does_not_depend_on_it";
    let Some((dir, _, routes)) = web_router(test, 19_500) else { return };
    let Ok(_squatter) = TcpListener::bind("[::1]:19501").await else {
        return println!("SKIPPED: {test}: needs IPv6");
    };
    let settings =
        json!({"bind": "0.0.0.0", "http_port": 19_580, "https_port": 19_543, "agent_ports": [[1, 20_000]]});
    let mut router = Router::new(serde_json::from_value(settings).unwrap(), dir.path().to_owned());
    assert!(
        settle(&mut router, &served_by("web", routes, Options::default()).await)
            .await
            .closed_ports
            .is_empty()
    );
    let (four, six) = (Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into());
    for (ip, port) in [(four, 19_580), (six, 19_580), (four, 19_501)] {
        let seen = get(SocketAddr::new(ip, port), "a.com", "/echo").await;
        assert!(seen.contains(&format!("x-forwarded-for: {ip}\r")), "{seen}");
    }
}

#[test]
fn the_version_decides_how_servers_are_added() {
    let of = haproxy::servers_of;
    assert!(of("HA-Proxy version 2.2.9-2 2023/12/23").unwrap_err().contains("has HAProxy 2.2.9-2,"));
    assert!(of("HA-Proxy version 1.8.27").is_err());
    assert_eq!(of("HAProxy version 2.4.24-0ubuntu0.22.04.1 2023/10/31"), Ok(Servers::WithSpares));
    assert_eq!(of("HAProxy version 3.0-dev1"), Ok(Servers::Listed));
}

#[test]
fn spare_servers_run_out_and_are_reused() {
    let routes = Routes::resolve([&app("/web", "a", 1, 10_000, &[])], &[], &Claims::new()).routes;
    let mut slots = slots::Slots::new(&routes[0]);
    assert_eq!((0..99).take_while(|id| slots.take(&id.to_string())).count(), 16);
    let name = slots.name("3").unwrap().to_owned();
    slots.release("3");
    assert!(slots.take("next"));
    assert_eq!((slots.id(&name).as_deref(), slots.name("3")), (Some("next"), None));
}

#[test]
fn a_setting_cannot_break_the_configuration() {
    for (name, good, bad) in [
        (Name::EdgeHealthPath, "/-/up", ["up", "/a }", "/a\nb"]),
        (Name::EdgeKeepAlive, "10m20s", ["0s", "3h", "long"]),
        (Name::EdgeStopDelay, "0s", ["-1s", "121s", "on"]),
        (Name::EdgeProxyProtocol, "10.0.0.0/8,fd00::/8", ["true", "10.0.0.0/33", "lb.example.com"]),
    ] {
        assert_eq!(name.normalize(good).as_deref(), Ok(good));
        assert!(bad.iter().all(|value| name.normalize(value).is_err()), "{name}");
    }
}
