//! What is said to supervisors, and what they say.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use proffer_launcher::seqpacket;
use proffer_lifecycle::{Input, Order, Outcome};
use proffer_types::LaunchId;
use proffer_wire::supervisor::v1 as pb;
use proffer_wire::supervisor::v1::to_agent::Message as Told;
use proffer_wire::supervisor::v1::to_supervisor::Message;

use super::link::{Link, Out};
use super::machine::Machine;
use super::{from_proto, message};
use crate::InstanceId;
use crate::error::chain;

impl Machine {
    pub(super) fn deliver(&mut self, instance: InstanceId, launches: Vec<LaunchId>) -> Option<Input> {
        let mut change = None;
        for (at, launch) in launches.iter().enumerate() {
            let parts = self.parts.get(launch).expect("they are kept until its start or end is told");
            let descriptors = parts.descriptors.iter().map(|(_, fd)| fd.clone()).collect();
            let out = Out::new(Message::Launch(message::launch(parts, &self.options)), descriptors);
            change = self.push(instance, out).or(change);
            let has_stayed = |link: &mut Link| !link.is_up() || link.out.pop_back().is_some();
            if at == 0 && self.links.get_mut(&instance).is_none_or(has_stayed) {
                self.heard.extend(change.filter(|change| matches!(change, Input::Disconnected(_))));
                return Some(Input::NotDelivered { instance, launches });
            }
            self.close(*launch);
        }
        change
    }

    pub(super) fn send(&mut self, instance: InstanceId, order: Order) -> Option<Input> {
        let message = match order {
            Order::Kill { launch, grace_ms } => Message::Kill(pb::Kill { launch_id: launch.0, grace_ms }),
            Order::Forget(launch) => Message::Forget(pb::Forget { launch_id: launch.0 }),
            Order::Ping => Message::List(pb::List {}),
            Order::Shutdown => Message::Shutdown(pb::Shutdown {}),
        };
        self.push(instance, Out::new(message, Vec::new()))
    }

    /// Sends a request about a running container.
    pub(super) fn request(&mut self, instance: InstanceId, message: Message, descriptors: Vec<Arc<OwnedFd>>) {
        let change = self.push(instance, Out::new(message, descriptors));
        self.heard.extend(change);
    }

    fn push(&mut self, instance: InstanceId, out: Out) -> Option<Input> {
        let link = self.links.get_mut(&instance).filter(|link| link.is_up())?;
        link.out.push_back(out);
        if link.is_full { None } else { self.flush(instance) }
    }

    pub(super) fn on_writable(&mut self, instance: InstanceId) {
        let change = self.flush(instance).unwrap_or(Input::Congested { instance, is_full: false });
        self.heard.push_back(change);
    }

    /// Sends what waits, and returns what has stopped that.
    fn flush(&mut self, instance: InstanceId) -> Option<Input> {
        let link = self.links.get_mut(&instance)?;
        link.is_full = false;
        loop {
            let Out { body, descriptors, launch } = link.out.front()?;
            let borrowed: Vec<BorrowedFd<'_>> = descriptors.iter().map(|fd| fd.as_fd()).collect();
            match seqpacket::send(link.connection()?, body, &borrowed) {
                Ok(()) => {}
                Err(seqpacket::Error::WouldBlock) => {
                    link.is_full = true;
                    return Some(Input::Congested { instance, is_full: true });
                }
                Err(error @ seqpacket::Error::TooLarge { .. }) => {
                    let reason = format!("its command and environment: {error}");
                    self.heard.extend(launch.map(|launch| Input::Refused { launch, reason }));
                }
                Err(error) => {
                    tracing::info!(%instance, error = chain(&error), "the connection to a supervisor ended");
                    return Some(self.hang_up(instance));
                }
            }
            link.out.pop_front();
        }
    }

    #[must_use]
    fn hang_up(&mut self, instance: InstanceId) -> Input {
        self.links.entry(instance).and_modify(|link| link.disconnected());
        self.lost_answers(instance);
        Input::Disconnected(instance)
    }

    /// The next message with its descriptors, if there is one now.
    pub(super) fn receive(&mut self, instance: InstanceId) -> Option<(Told, Vec<OwnedFd>)> {
        self.links.get(&instance)?.recv(&mut self.receiver).unwrap_or_else(|_| {
            tracing::info!(%instance, "the connection to a supervisor ended");
            let change = self.hang_up(instance);
            self.heard.push_back(change);
            None
        })
    }

    pub(super) fn on_told(&mut self, instance: InstanceId, told: Told, descriptors: Vec<OwnedFd>) {
        let ended = |id, outcome| Some(Input::Ended { instance, launch: LaunchId(id), outcome });
        let input = match told {
            Told::Welcome(welcome) => self.on_welcome(instance, welcome),
            Told::Launches(part) => self.on_list(instance, part),
            Told::Launched(it) => {
                Some(Input::Started { launch: LaunchId(it.launch_id), unix_ms: it.started_unix_ms })
            }
            Told::Exited(it) => ended(it.launch_id, Outcome::Exited(from_proto::exited(it))),
            Told::LaunchFailed(it) => ended(it.launch_id, Outcome::Failed(from_proto::failure(it))),
            Told::Refused(pb::Refused { launch_id, reason }) => {
                tracing::warn!(launch.id = launch_id, %instance, reason, "a supervisor refused");
                if reason == proffer_wire::SUPERVISOR_DRAINING {
                    // An earlier life of the agent may have told it to end.
                    self.heard.push_back(Input::Retire(instance));
                }
                Some(Input::Refused { launch: LaunchId(launch_id), reason })
            }
            // An order crossed an end, or a connection's: there is nothing to order any more.
            Told::Unknown(_) | Told::Draining(_) => None,
            Told::CheckResult(result) => {
                let launch = LaunchId(result.launch_id);
                from_proto::check_result(result).map(|result| Input::Checked { launch, result })
            }
            Told::ExecStarted(_)
            | Told::ExecFailed(_)
            | Told::ExecExited(_)
            | Told::Terminal(_)
            | Told::Listener(_) => return self.on_answer(instance, told, descriptors),
        };
        self.heard.extend(input);
    }

    fn on_welcome(&mut self, instance: InstanceId, welcome: pb::Welcome) -> Option<Input> {
        let link = self.links.get_mut(&instance)?;
        if welcome.instance != instance.to_string() {
            tracing::error!(%instance, other = welcome.instance, "another supervisor listens on this one's socket");
            return Some(self.hang_up(instance));
        }
        link.build = welcome.build;
        link.knows_exec_user = welcome.knows_exec_user;
        link.list().is_err().then(|| self.hang_up(instance))
    }

    fn on_list(&mut self, instance: InstanceId, part: pb::Launches) -> Option<Input> {
        let link = self.links.get_mut(&instance)?;
        let all = link.listed(part.launches, part.more)?;
        let launches =
            all.into_iter().map(|info| (LaunchId(info.launch_id), from_proto::listed(info))).collect();
        // While there is no program none is newer.
        let is_outdated =
            proffer_launcher::build_id(&self.options.executor).is_ok_and(|build| build != link.build);
        Some(Input::Listed { instance, launches, is_outdated })
    }
}
