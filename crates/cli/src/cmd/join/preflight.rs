//! The checks before `proffer join` writes anything or uses its token.

use proffer_client::access::{self, JoinError};
use proffer_client::admin;
use proffer_identity::Credentials;
use proffer_identity::authority::Key;
use proffer_support::finding::{Finding, Status};
use proffer_support::used_dirs::StateDir;
use proffer_types::{ErrorReason, MasterId};

use super::{
    Before, agent_address, check_exposure, exposure, ignored_address, is_for_other, master, refused,
};
use crate::args::access::JoinArgs;
use crate::args::reset::Daemon;
use crate::fail::Failure;
use crate::node::checks::{self, ADDRESS, AgentPlan, MasterPlan, clock};
use crate::node::http::Glimpse;
use crate::node::settings::Agent;
use crate::node::{self, with_progress};
use crate::render::Out;

/// Refuses an existing agent whose settings contradict the flags, or whose disk is missing.
pub(crate) fn check_settings(args: &JoinArgs) -> Result<(), Failure> {
    check_exposure(args)?;
    let Some(agent) = Agent::read(&args.places.config_dir)? else { return Ok(()) };
    StateDir::of_agent(&Daemon::Agent.settings(&args.places), &agent.work_dir)
        .check([])
        .map_err(node::missing_data)
}

pub(super) async fn check(
    args: &JoinArgs,
    token: &str,
    before: &Before,
    glimpse: Glimpse,
    out: &Out,
) -> Result<(), Failure> {
    let mut findings = Vec::from_iter(glimpse.clock.map(|time| clock::against("the master", time)));
    match with_progress(out, "checking the token", daemon_of(&args.addresses.0, token)).await? {
        Some(Daemon::Agent) => findings.extend(agent(args).await?),
        Some(Daemon::Master) => {
            let (listen, advertise) = master::addresses(args, before, glimpse.from);
            let plan = MasterPlan { listen, advertise, data_dir: before.data_dir.clone() };
            findings.extend(checks::master(&args.places, &plan).await);
            // A replacement starts from new settings.
            let given =
                args.advertise.as_deref().filter(|_| args.replace.is_none() && before.keyring.is_some());
            findings.extend(checks::ignored_address(&args.places, &plan, given).await);
        }
        None => {}
    }
    checks::enforce(&findings, out)
}

pub(crate) async fn agent(args: &JoinArgs) -> Result<Vec<Finding>, Failure> {
    let plan = AgentPlan {
        masters: args.addresses.0.clone(),
        listen: args.listen,
        advertise: if Daemon::Agent.settings(&args.places).exists() { None } else { agent_address(args)? },
        work_dir: args.work_dir.clone(),
        edge: exposure(args).is_some(),
    };
    let mut findings = checks::agent(&args.places, plan).await?;
    // Correcting a doubtful address must not seem to succeed.
    let doubtful = findings.iter_mut().find(|it| it.check == ADDRESS.0 && it.status >= Status::Warning);
    if let Some((finding, message)) = doubtful.zip(ignored_address(args)?) {
        *finding = ADDRESS.fatal(message, "set `advertise` there, and restart proffer-agent");
    }
    Ok(findings)
}

/// What a token admits, which its text does not show. Masters of every release refuse a join as a master that does not
/// exist, with a reason that depends on the token's kind, and without counting a use.
///
/// `None` if it admits no new machine. The join then fails, or repeats an earlier one.
async fn daemon_of(masters: &[String], token: &str) -> Result<Option<Daemon>, Failure> {
    let key = Credentials::node(&Key::generate());
    match access::join(masters, token, &key, "", Some(MasterId(u64::MAX))).await {
        Err(error @ JoinError::Call(admin::Error::Unavailable { .. })) => {
            Err(refused(error, "a new machine"))
        }
        Err(JoinError::Call(error)) if is_for_other(&error) => Ok(Some(Daemon::Agent)),
        Err(JoinError::Call(error))
            if error.refused().is_some_and(|it| it.reason == ErrorReason::UnknownMaster) =>
        {
            Ok(Some(Daemon::Master))
        }
        _ => Ok(None),
    }
}
