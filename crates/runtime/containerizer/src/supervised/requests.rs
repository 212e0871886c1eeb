//! What is asked of a supervisor about a running container: programs run inside it, its terminal, its executor's socket.
//! None of it outlives the connection that it was asked on.

use std::collections::{BTreeMap, VecDeque};
use std::os::fd::OwnedFd;

use proffer_launcher::seqpacket::DATAGRAM_MAX;
use proffer_lifecycle::Node;
use proffer_types::LaunchId;
use proffer_wire::supervisor::v1::to_agent::Message as Told;
use proffer_wire::supervisor::v1::to_supervisor::Message as Order;
use proffer_wire::supervisor::v1::{self as pb, ExecSignal, TakeListener, TakeTerminal};

use super::machine::Machine;
use crate::{Answer, ExecEvent, ExecId, ExecSink, ExecSpec, InstanceId, NotThere, Stdio};

/// What a supervisor may be asked for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Thing {
    Terminal,
    Listener,
}

/// What waits for words of supervisors.
#[derive(Default)]
pub(super) struct Requests {
    execs: BTreeMap<ExecId, Exec>,
    /// In the order of the questions, which is that of the answers.
    things: BTreeMap<(InstanceId, LaunchId, Thing), VecDeque<Answer<OwnedFd>>>,
}

struct Exec {
    instance: InstanceId,
    launch: LaunchId,
    sink: ExecSink,
}

impl Machine {
    /// The instance that runs a launch, if one can be asked about it now.
    fn asked_of(&self, node: &Node, launch: LaunchId) -> Result<InstanceId, NotThere> {
        if !node.knows(launch) {
            return Err(NotThere("it is not on this node".to_owned()));
        }
        let instance = node.runs_under(launch).ok_or_else(|| NotThere("it does not run".to_owned()))?;
        match self.links.get(&instance).filter(|link| link.is_up()) {
            Some(link) if link.build.is_empty() => Err(NotThere(
                "its supervisor is from an older release, which does not support this".to_owned(),
            )),
            Some(_) => Ok(instance),
            None => Err(NotThere("its supervisor cannot be reached at the moment".to_owned())),
        }
    }

    pub(super) fn on_exec(
        &mut self,
        node: &Node,
        launch: LaunchId,
        exec: ExecId,
        spec: ExecSpec,
        mut sink: ExecSink,
    ) {
        let instance = match self.asked_of(node, launch) {
            Ok(instance) => instance,
            Err(why) => return sink(ExecEvent::Failed { message: why.to_string(), exit_code: None }),
        };
        let fds = match self.confinement.entry(launch) {
            Ok(fds) => fds,
            Err(error) => {
                let message = format!("its cgroup cannot be entered: {}", crate::error::chain(&error));
                return sink(ExecEvent::Failed { message, exit_code: None });
            }
        };
        let is_recent = self.links.get(&instance).is_some_and(|link| link.knows_exec_user);
        let user = match spec.user.as_str() {
            "" => Ok(None),
            _ if is_recent => self.exec_user(launch, &spec).map(Some),
            _ => {
                Err("the task was started by an older release, which cannot change the user; restart it"
                    .into())
            }
        };
        let (user, mut added_env) = match user {
            Ok(user) => user.map_or((None, Vec::new()), |(user, env)| (Some(user), env)),
            Err(message) => return sink(ExecEvent::Failed { message, exit_code: None }),
        };
        let pair = |(name, value): (String, String)| format!("{name}={value}");
        let mut env = spec.env;
        if is_recent && !spec.added_env.is_empty() {
            // Only the supervisor has all of the environment, with the image's variables and the secrets.
            env.clear();
            added_env.extend(spec.added_env.into_iter().map(pair));
        }
        let size = spec.terminal.unwrap_or_default();
        let order = Order::Exec(pb::Exec {
            launch_id: launch.0,
            exec_id: exec.0,
            argv: spec.argv,
            env: env.into_iter().map(pair).collect(),
            added_env,
            user,
            working_directory: spec.working_directory,
            tty: spec.terminal.is_some(),
            rows: size.rows.into(),
            cols: size.cols.into(),
            descriptors: fds.iter().map(|(what, _)| (*what).into()).collect(),
        });
        let size = order.encoded_len();
        if size > DATAGRAM_MAX {
            let message =
                format!("its command and environment have {size} bytes, and the limit is {DATAGRAM_MAX}");
            return sink(ExecEvent::Failed { message, exit_code: None });
        }
        self.requests.execs.insert(exec, Exec { instance, launch, sink });
        self.request(instance, order, fds.into_iter().map(|(_, fd)| fd).collect());
    }

    pub(super) fn on_exec_signal(&mut self, exec: ExecId, signal: i32) {
        let Some(Exec { instance, launch, .. }) = self.requests.execs.get(&exec) else { return };
        let (instance, launch_id) = (*instance, launch.0);
        self.request(
            instance,
            Order::ExecSignal(ExecSignal { launch_id, exec_id: exec.0, signal }),
            Vec::new(),
        );
    }

    pub(super) fn on_ask(&mut self, node: &Node, launch: LaunchId, thing: Thing, answer: Answer<OwnedFd>) {
        match self.asked_of(node, launch) {
            Err(why) => answer(Err(why)),
            Ok(instance) => {
                self.requests.things.entry((instance, launch, thing)).or_default().push_back(answer);
                let launch_id = launch.0;
                let order = match thing {
                    Thing::Terminal => Order::TakeTerminal(TakeTerminal { launch_id }),
                    Thing::Listener => Order::TakeListener(TakeListener { launch_id }),
                };
                self.request(instance, order, Vec::new());
            }
        }
    }

    /// A supervisor's word about what was asked.
    pub(super) fn on_answer(&mut self, instance: InstanceId, told: Told, descriptors: Vec<OwnedFd>) {
        match told {
            Told::ExecStarted(started) => self.on_exec_started(ExecId(started.exec_id), descriptors),
            Told::ExecFailed(failed) => {
                if let Some(mut exec) = self.requests.execs.remove(&ExecId(failed.exec_id)) {
                    let exit_code = match (failed.step.as_str(), failed.errno) {
                        ("execve", libc::ENOENT) => Some(127),
                        ("execve", _) => Some(126),
                        _ => None,
                    };
                    (exec.sink)(ExecEvent::Failed { message: failed.message, exit_code });
                }
            }
            Told::ExecExited(exited) => {
                if let Some(mut exec) = self.requests.execs.remove(&ExecId(exited.exec_id)) {
                    let status = exited.wait_status;
                    let signalled = libc::WIFSIGNALED(status);
                    (exec.sink)(ExecEvent::Exited {
                        exit_code: (!signalled).then(|| libc::WEXITSTATUS(status)),
                        signal: signalled.then(|| libc::WTERMSIG(status)),
                    });
                }
            }
            Told::Terminal(told) => {
                let given = descriptors.into_iter().next().ok_or(told.reason);
                self.on_thing((instance, LaunchId(told.launch_id), Thing::Terminal), given);
            }
            Told::Listener(told) => {
                let given = descriptors.into_iter().next().ok_or(told.reason);
                self.on_thing((instance, LaunchId(told.launch_id), Thing::Listener), given);
            }
            _ => {}
        }
    }

    fn on_exec_started(&mut self, id: ExecId, descriptors: Vec<OwnedFd>) {
        let Some(exec) = self.requests.execs.get_mut(&id) else { return };
        let mut descriptors = descriptors.into_iter();
        let stdio = match (descriptors.next(), descriptors.next(), descriptors.next()) {
            (Some(stdin), Some(stdout), Some(stderr)) => Stdio::Pipes { stdin, stdout, stderr },
            (Some(terminal), None, None) => Stdio::Terminal(terminal),
            // They did not all fit into this process: with what came dropped, the program sees its end.
            _ => {
                (exec.sink)(ExecEvent::Lost);
                self.on_exec_signal(id, libc::SIGKILL);
                self.requests.execs.remove(&id);
                return;
            }
        };
        (exec.sink)(ExecEvent::Started(stdio));
    }

    fn on_thing(&mut self, asked: (InstanceId, LaunchId, Thing), given: Result<OwnedFd, String>) {
        let Some(waiting) = self.requests.things.get_mut(&asked) else { return };
        let next = waiting.pop_front();
        if waiting.is_empty() {
            self.requests.things.remove(&asked);
        }
        if let Some(answer) = next {
            answer(given.map_err(|reason| {
                NotThere(if reason.is_empty() { "no descriptor is free".to_owned() } else { reason })
            }));
        }
    }

    /// A connection ended, and with it everything that was asked on it.
    pub(super) fn lost_answers(&mut self, instance: InstanceId) {
        let execs =
            self.requests.execs.extract_if(.., |_, exec| exec.instance == instance).collect::<Vec<_>>();
        execs.into_iter().for_each(|(_, mut exec)| (exec.sink)(ExecEvent::Lost));
        let things =
            self.requests.things.extract_if(.., |(asked, _, _), _| *asked == instance).collect::<Vec<_>>();
        for answer in things.into_iter().flat_map(|(_, answers)| answers) {
            answer(Err(NotThere("the connection to its supervisor was lost".to_owned())));
        }
    }
}
