//! The leader runs a program of the operator when the role of its site has changed.
//!
//! The state records for which role the hook has run. So the next leader runs it again if this one
//! fails first. Roles that pass while a hook runs are skipped; the last one never is.

use base::config;
use base::types::{Consistency, Role};
use cluster_types::site::Site;
use manager_api::Handle;
use rt::Env;
use rt::processes::{Command, KillTrigger, Signal};
use state::ClusterState;
use state::cluster::SiteChange;
use state::site::SiteCommand;
use std::sync::Arc;
use std::time::Duration;

const TIMEOUT_DEFAULT: Duration = Duration::from_secs(30);
/// Interval at which a manager checks whether it leads, while a hook is due.
const CHECK_INTERVAL: Duration = Duration::from_millis(100);
const RETRY_PAUSE: Duration = Duration::from_secs(1);
const PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

/// Runs until the node stops. `manager` is the name of this node.
pub async fn run(env: Env, handle: Handle, manager: String, settings: config::Site) {
    let Some(program) = settings.hook else { return };
    let timeout = settings.hook_timeout_ms;
    let timeout = timeout.map_or(TIMEOUT_DEFAULT, Duration::from_millis);
    let mut states = handle.subscribe_cluster();
    while states
        .wait_for(|cluster| due(cluster).is_some())
        .await
        .is_ok()
    {
        let Some(site) = due_here(&handle).await else {
            env.clock.sleep(CHECK_INTERVAL).await;
            continue;
        };
        let failure = execute(&env, &program, &site, timeout).await.err();
        if let Some(why) = &failure {
            tracing::warn!(program, why, "the site hook failed");
        }
        let ended = SiteChange::HookEnded {
            state: site.state,
            manager: manager.clone(),
            failure,
        };
        let command = SiteCommand {
            step: Some(ended.into()),
            ..SiteCommand::default()
        };
        while let Err(error) = handle.site_command(command.clone(), None).await {
            env.clock.sleep(RETRY_PAUSE).await;
            if !error.retryable {
                break;
            }
        }
    }
}

fn due(cluster: &ClusterState) -> Option<Arc<Site>> {
    let site = cluster.site.clone();
    site.filter(|site| site.hook_version != site.state.version)
}

/// The site, if this manager must run the hook. A former leader must not announce an old role.
async fn due_here(handle: &Handle) -> Option<Arc<Site>> {
    let leads = || handle.subscribe_status().borrow().role == Role::Leader;
    if !leads() {
        return None;
    }
    let read = handle.read_cluster(Consistency::Linearizable, None).await;
    due(&read.ok()?.0).filter(|_| leads())
}

async fn execute(env: &Env, program: &str, site: &Site, timeout: Duration) -> Result<(), String> {
    let variables = [
        ("PATH", PATH.to_owned()),
        ("SITE_NAME", site.name.clone()),
        ("SITE_ROLE", site.state.role.to_string()),
        ("SITE_EPOCH", site.state.epoch.to_string()),
        ("SITE_PEER", site.peer.name.clone()),
    ];
    let command = Command {
        argv: vec![program.to_owned()],
        env: variables
            .map(|(name, value)| (name.to_owned(), value))
            .into(),
        kill_with: KillTrigger::Program,
        ..Command::default()
    };
    run_program(env, command, timeout).await
}

/// Runs an operator's program. An error says why it did not end with exit code 0 in time.
pub async fn run_program(env: &Env, command: Command, timeout: Duration) -> Result<(), String> {
    let program = command.argv.join(" ");
    let started = env.processes.start(command).await;
    let process = started.map_err(|error| format!("cannot start {program}: {error}"))?;
    let mut ended = std::pin::pin!(env.processes.wait(process));
    let Ok(exit) = env.clock.timeout(timeout, &mut ended).await else {
        let killed = env.processes.signal(process, Signal::Kill);
        killed.map_err(|error| format!("cannot kill it after {timeout:?}: {error}"))?;
        // A process in an uninterruptible call must not hold back the next hook for ever.
        env.clock.timeout(timeout, ended).await.ok();
        return Err(format!("killed after {timeout:?}"));
    };
    match (exit.code, exit.signal) {
        (Some(0), _) => Ok(()),
        (Some(code), _) => Err(format!("exit code {code}")),
        (None, Some(signal)) => Err(format!("signal {signal}")),
        (None, None) => Err("unknown exit code".to_owned()),
    }
}
