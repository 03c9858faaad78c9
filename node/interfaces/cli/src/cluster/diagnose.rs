//! `cluster diagnose`: saves what is known about the cluster before anybody restarts something.
//!
//! The files contain no values of keys, secrets and environment variables, and no API keys. They do
//! contain names, addresses and the commands of services.

use crate::args::to_millis;
use crate::{Context, Error, Exit, HostCommand, args, table};
use api_types::Call;
use api_types::diagnostics::{ManagerLogAnswer, PROFILE_MS_MAX};
use api_types::header::ConsistencyName;
use api_types::operations::{
    ListEvents, ListNodes, ListServices, ListSlowRequests, ListTasks, ListVolumes, ShowCluster,
    ShowHealth, ShowManagerLog, ShowMetrics, ShowProfile, ShowStats,
};
use api_types::params::{CONSISTENCY, PROFILE_MS};
use client::ClientRequest;
use client::remote::Remote;
use futures::future::join_all;
use serde_json::Value;
use std::num::NonZeroU64;
use std::time::Duration;

/// Parses the value of `--profile`.
pub(crate) fn profile_duration(text: &str) -> Result<Duration, String> {
    let duration = args::duration(text)?;
    if (1..=PROFILE_MS_MAX).contains(&to_millis(duration)) {
        Ok(duration)
    } else {
        Err(format!("use 1ms to {}s", PROFILE_MS_MAX / 1_000))
    }
}

/// Writes one file for each question and manager to `dir`, which is created if necessary.
pub(crate) async fn run(
    dir: String,
    profile: Option<Duration>,
    remote: &Remote,
    context: &Context,
) -> Result<Exit, Error> {
    let (cluster, members) = remote.members().await.unwrap_or_default();
    let mut managers: Vec<(String, String)> = members
        .iter()
        .map(|member| (table::field(member, "name"), table::field(member, "http")))
        .collect();
    if managers.is_empty() {
        let endpoints = remote.endpoints.iter();
        managers = endpoints
            .map(|endpoint| (endpoint.replace(':', "-"), endpoint.clone()))
            .collect();
    }
    let mut asked: Vec<(String, String, ClientRequest)> = Vec::new();
    for (name, http) in &managers {
        let own: [(&str, ClientRequest); 6] = [
            ("cluster.json", Call::<ShowCluster>::new().into()),
            ("health.json", Call::<ShowHealth>::new().into()),
            ("stats.json", Call::<ShowStats>::new().into()),
            ("metrics.txt", Call::<ShowMetrics>::new().into()),
            ("slow-requests.json", Call::<ListSlowRequests>::new().into()),
            ("log.txt", Call::<ShowManagerLog>::new().into()),
        ];
        for (file, request) in own {
            asked.push((format!("{name}-{file}"), http.clone(), request));
        }
    }
    let (mut files, mut failed) = ask_managers(asked, remote).await;
    // Afterwards, so that it does not measure the other requests.
    if let Some(ms) = profile.and_then(|duration| NonZeroU64::new(to_millis(duration))) {
        let mut remote = remote.clone();
        remote.timeout += Duration::from_millis(ms.get());
        let asked = managers.iter().map(|(name, http)| {
            let request = Call::<ShowProfile>::new().with(&PROFILE_MS, ms);
            (format!("{name}-profile.json"), http.clone(), request.into())
        });
        let (profiles, without) = ask_managers(asked.collect(), &remote).await;
        files.extend(profiles);
        failed.extend(without);
    }
    files.extend(read_fleet(remote).await);
    files.push(("cluster.json".to_owned(), pretty(&cluster)));
    let count = files.len();
    let written = HostCommand::Write {
        dir: dir.clone(),
        files,
    };
    context.host(written).await?;
    let mut text = format!(
        "{count} files from {} managers written to {dir}\n",
        managers.len()
    );
    if !failed.is_empty() {
        text += &format!("These contain an error instead: {}\n", failed.join(", "));
    }
    text +=
        "\nThe logs begin at the last start, or later. For more: journalctl -u seaworthy-manager\n";
    context.out(&text)?;
    Ok(Exit::Ok)
}

/// Sends requests, each given with its file and address. Returns the files, and the names of those
/// that contain an error.
async fn ask_managers(
    asked: Vec<(String, String, ClientRequest)>,
    remote: &Remote,
) -> (Vec<(String, Vec<u8>)>, Vec<String>) {
    let answers = asked.into_iter().map(async |(file, http, request)| {
        let (is_ok, text) = match remote.send_to(&http, request).await {
            Ok(response) => match serde_json::from_slice::<ManagerLogAnswer>(&response.body) {
                Ok(log) => (true, (log.lines.join("\n") + "\n").into_bytes()),
                // An unhealthy manager responds with 503 and its health.
                Err(_) => (
                    response.status == 200 || file.ends_with("health.json"),
                    response.body.to_vec(),
                ),
            },
            Err(error) => (false, format!("{http}: {error}\n").into_bytes()),
        };
        ((!is_ok).then(|| file.clone()), (file, text))
    });
    let (failed, files): (Vec<_>, Vec<_>) = join_all(answers).await.into_iter().unzip();
    (files, failed.into_iter().flatten().collect())
}

/// Workers, services, tasks and events, as one manager knows them.
async fn read_fleet(remote: &Remote) -> Vec<(String, Vec<u8>)> {
    let local = ConsistencyName::Local;
    let nodes = Call::<ListNodes>::new().with(&CONSISTENCY, local);
    let services = Call::<ListServices>::new().with(&CONSISTENCY, local);
    let tasks = Call::<ListTasks>::new().with(&CONSISTENCY, local);
    let volumes = Call::<ListVolumes>::new().with(&CONSISTENCY, local);
    let events = Call::<ListEvents>::new().with(&CONSISTENCY, local);
    let (nodes, services, tasks, volumes, events) = futures::join!(
        remote.list(nodes),
        remote.list(services),
        remote.list(tasks),
        remote.list(volumes),
        remote.call(events),
    );
    fn file<T>(name: &str, answer: Result<(T, Value), Error>) -> (String, Vec<u8>) {
        let text = match answer {
            Ok((_, mut json)) => {
                hide_environments(&mut json);
                pretty(&json)
            }
            Err(error) => format!("{error}\n").into_bytes(),
        };
        (name.to_owned(), text)
    }
    vec![
        file("nodes.json", nodes),
        file("services.json", services),
        file("tasks.json", tasks),
        file("volumes.json", volumes),
        file("events.json", events),
    ]
}

/// Replaces the values of environment variables, which often contain passwords.
fn hide_environments(json: &mut Value) {
    match json {
        Value::Array(items) => items.iter_mut().for_each(hide_environments),
        Value::Object(fields) => {
            for (name, value) in fields {
                match value {
                    Value::Object(variables) if name == "env" => {
                        let values = variables.iter_mut();
                        values.for_each(|(_, value)| *value = Value::from("(hidden)"));
                    }
                    other => hide_environments(other),
                }
            }
        }
        _ => {}
    }
}

fn pretty(json: &Value) -> Vec<u8> {
    format!("{json:#}\n").into_bytes()
}
