//! `proffer port-forward`

use std::cell::RefCell;
use std::net::Ipv4Addr;
use std::str::FromStr;

use bytes::BytesMut;
use futures_util::StreamExt;
use futures_util::stream::FuturesUnordered;
use proffer_client::interactive::{ExecEvent, ExecHand, ExecOutput};
use proffer_marathon::status::{ServiceDetail, Task};
use proffer_types::{FrameworkId, TaskId, TaskState};
use serde_json::json;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};

use crate::args::PortForwardArgs;
use crate::cmd::Cluster;
use crate::cmd::service::{exec, logs};
use crate::fail::{Code, Failure};
use crate::ids::Use;
use crate::render::text::clean;
use crate::render::{Out, tell, warn};
use crate::target::{self, Target};

/// Half of what an agent serves at once. Further connections wait.
const CONNECTIONS_MAX: usize = 64;
const BUFFER_BYTES: usize = 32 << 10;

/// `[LOCAL:]PORT`
#[derive(Clone, Debug)]
pub(crate) struct Mapping {
    local: u16,
    /// A number or a name.
    port: String,
}

impl FromStr for Mapping {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let (local, port) = match text.split_once(':') {
            None => (text.parse().ok().or(Some(0)), text),
            Some(("", port)) => (Some(0), port),
            Some((local, port)) => (local.parse().ok(), port),
        };
        let is_valid = port.parse::<u16>().is_ok_and(|it| it > 0)
            || port.starts_with(|it: char| it.is_ascii_alphabetic());
        Ok(Self {
            local: local
                .filter(|_| is_valid)
                .ok_or("expected TCP ports from 1 to 65535, as in 5432, 15432:5432 or 8080:http")?,
            port: port.into(),
        })
    }
}

type Destination = (FrameworkId, TaskId, u16);

/// The port in a task that `given` means. A server on its node's network listens on the one that it was allocated.
fn port_in(detail: &ServiceDetail, task: &Task, given: &str) -> Option<u16> {
    let number = given.parse::<u16>().ok();
    let own = Vec::from_iter(detail.endpoints.iter().filter(|it| it.task.as_ref() == Some(&task.id)));
    let named = own.iter().find(|it| it.name == given).map(|it| it.port);
    let Some(spec) =
        proffer_marathon::parse_document(&detail.definition).ok().and_then(|mut it| it.0.services.pop())
    else {
        // A package. Its users know the usual port of its software, such as 5432.
        let only = number.and_then(|_| task.ports.first().copied()).filter(|_| task.ports.len() == 1);
        return named.or_else(|| number.filter(|it| task.ports.contains(it))).or(only);
    };
    let ports = spec.ports();
    let is_meant = |it: &proffer_marathon::Port<'_>| {
        it.name == Some(given) || (!spec.is_bridge() && Some(it.service_port) == number)
    };
    match ports.iter().position(is_meant) {
        Some(at) if spec.is_bridge() && ports[at].container_port > 0 => Some(ports[at].container_port),
        Some(at) if spec.as_app().is_some() => task.ports.get(at).copied(),
        _ => named.or(number).inspect(|port| {
            if !spec.is_bridge() && !task.ports.contains(port) {
                warn(&format!("{} is on its node's network and was not allocated port {port}, so another server may answer there", spec.id()));
            }
        }),
    }
}

struct Tunnel<'a> {
    cluster: &'a Cluster,
    args: &'a PortForwardArgs,
    port: &'a str,
    /// Instances may have different data, so one is kept for as long as it runs.
    last: RefCell<Option<TaskId>>,
}

impl Tunnel<'_> {
    /// For each connection, so that it follows a deployment or a new leader.
    async fn destination(&self) -> Result<Destination, Failure> {
        let PortForwardArgs { task: name, instance, container, .. } = self.args;
        let unknown = || Failure::new(Code::NotFound, format!("{name} has no port `{}`", clean(self.port)));
        let mut detail = match target::find(self.cluster, name, Use::Change).await? {
            Target::Service(_, detail) => detail,
            _ if instance.is_some() || container.is_some() => {
                return Err(Failure::new(
                    Code::Usage,
                    "--instance and --container need a service or a package",
                ));
            }
            other => {
                let (framework, task) = other.task(self.cluster).await?;
                return Ok((
                    framework,
                    task,
                    self.port.parse().map_err(|_| unknown().next("give its number"))?,
                ));
            }
        };
        let is_last = |id: &str| self.last.borrow().as_ref().is_some_and(|it| it.as_str() == id);
        detail.tasks.sort_by_key(|it| {
            (it.state != TaskState::Running, !it.leads, it.ready == Some(false), !is_last(&it.id))
        });
        let best = detail
            .tasks
            .iter()
            .find(|it| port_in(&detail, it, self.port).is_some())
            .or_else(|| detail.tasks.first());
        let task = exec::choose(
            &detail,
            instance.as_deref(),
            container.as_deref().or_else(|| best?.container.as_deref()),
        )?;
        let port = port_in(&detail, task, self.port)
            .ok_or_else(|| unknown().next(format!("use a name from `proffer service endpoints {name}`")))?;
        Ok((logs::framework(&detail)?, logs::task_id(&task.id)?, port))
    }

    async fn open(&self) -> Result<(ExecHand, ExecOutput), Failure> {
        let (framework, task, port) = Box::pin(self.destination()).await?;
        if self.last.replace(Some(task.clone())).as_ref() != Some(&task) && !self.cluster.quiet {
            tell!("proffer: using port {port} of {}", clean(task.as_str()));
        }
        let opening = async {
            let (hand, mut output) = super::once_running(self.cluster, framework, &task, async || {
                self.cluster.admin.connect(framework, &task, port).await
            })
            .await?;
            match output.next().await? {
                Some(ExecEvent::End(end)) => Err(Failure::new(
                    Code::Unavailable,
                    format!("{}: {}", self.args.task, clean(&end.message)),
                )),
                _ => Ok((hand, output)),
            }
        };
        Box::pin(opening).await.map_err(|it| {
            if it.code == Code::Usage {
                it.next("port-forward needs release 0.5 on the masters and the agent")
            } else {
                it
            }
        })
    }

    async fn relay(&self, mut socket: TcpStream) -> Result<(), Failure> {
        let (hand, mut output) = self.open().await?;
        _ = socket.set_nodelay(true);
        let (mut from, mut to) = socket.split();
        let send = async {
            let mut buffer = BytesMut::with_capacity(BUFFER_BYTES);
            while from.read_buf(&mut buffer).await? > 0 && hand.input(buffer.split().freeze()).await {
                buffer.reserve(BUFFER_BYTES);
            }
            hand.end_input().await;
            std::io::Result::Ok(())
        };
        let receive = async {
            while let Some(ExecEvent::Stdout(bytes)) = output.next().await?
                && to.write_all(&bytes).await.is_ok()
            {}
            Ok(())
        };
        let result = tokio::select! {
            Err(_) = send => Ok(()),
            result = receive => result,
        };
        // A reset, so that the client cannot take a truncated response for a whole one.
        result.inspect_err(|_| {
            _ = rustix::net::sockopt::set_socket_linger(&socket, Some(std::time::Duration::ZERO))
        })
    }

    async fn serve(&self, listener: &TcpListener) -> Result<(), Failure> {
        let mut open = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => {
                    let failed = |error| Failure::new(Code::Failed, format!("cannot accept a connection: {error}"));
                    open.push(self.relay(accepted.map_err(failed)?.0));
                }
                Some(result) = open.next() => match result {
                    Err(failure) if failure.code == Code::Denied => return Err(failure),
                    Err(failure) => tell!("proffer: a connection has failed: {}", failure.what.trim_start_matches("run a program: ")),
                    Ok(()) => {}
                },
            }
        }
    }
}

pub(crate) async fn forward(cluster: &Cluster, args: &PortForwardArgs, out: &Out) -> Result<(), Failure> {
    let mut tunnels = Vec::new();
    for Mapping { local, port } in &args.ports {
        let failed = |error| {
            Failure::new(Code::Conflict, format!("cannot listen on 127.0.0.1:{local}: {error}"))
                .next(format!("choose another local port, or a free one with 0:{port}"))
        };
        // First, so that a client that starts at the same time waits instead of being refused.
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, *local)).await.map_err(failed)?;
        let (address, tunnel) = (
            listener.local_addr().map_err(failed)?,
            Tunnel { cluster, args, port, last: RefCell::default() },
        );
        // Shows a wrong name or a missing permission at once. The server itself may still be starting.
        match tunnel.open().await {
            Err(failure) if failure.code == Code::Unavailable && tunnel.last.borrow().is_some() => {
                warn(&failure.what)
            }
            other => drop(other?),
        }
        out.line(&json!({"local": address, "id": args.task.to_string(), "port": port}), |_| {
            format!("forwarding {address} to {} port {port}", args.task)
        })?;
        tunnels.push((tunnel, listener));
    }
    futures_util::future::try_join_all(tunnels.iter().map(|(tunnel, listener)| tunnel.serve(listener)))
        .await
        .map(drop)
}
