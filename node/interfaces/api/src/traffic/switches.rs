//! Routes for the degradation level, feature switches, and the admitted share of a service.

use crate::keys::watch::format_event;
use crate::server::reply::Reply;
use crate::server::request::ApiRequest;
use crate::services::change_service;
use crate::services::fleet_stream::{Source, respond};
use api_types::header::WriteHeader;
use api_types::services::{FleetProgress, ServiceWritten};
use api_types::switches::{
    AdmitRequest, DegradationRequest, DegradedService, FeatureInfo, FeatureRequest, SwitchesAnswer,
    SwitchesInfo,
};
use axum::response::Response;
use base::error::Error;
use base::types::Index;
use fleet::{Command, Fleet};
use service::policy::Feature;
use state::ClusterState;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

pub(crate) async fn admit(
    call: ApiRequest,
    AdmitRequest { percent }: AdmitRequest,
) -> Result<Reply<ServiceWritten>, Error> {
    change_service(call, |name| Command::ServiceAdmit { name, percent }).await
}

pub(crate) async fn resume(call: ApiRequest) -> Result<Reply<ServiceWritten>, Error> {
    change_service(call, |name| Command::ServiceResumeCalls { name }).await
}

pub(crate) async fn set_level(
    call: ApiRequest,
    DegradationRequest { level }: DegradationRequest,
) -> Result<WriteHeader, Error> {
    call.commit(Command::DegradationSet { level }).await
}

pub(crate) async fn set_feature(
    call: ApiRequest,
    body: FeatureRequest,
) -> Result<WriteHeader, Error> {
    let command = Command::FeatureSet {
        name: body.name,
        is_category: body.is_category,
        is_enabled: body.enabled,
    };
    call.commit(command).await
}

pub(crate) async fn show(call: ApiRequest) -> Result<SwitchesAnswer, Error> {
    let (cluster, fresh) = call.cluster().await?;
    let switches = info(&cluster.fleet);
    Ok(SwitchesAnswer { switches, fresh })
}

pub(crate) async fn watch(call: ApiRequest) -> Result<Response, Error> {
    let is_local = matches!(call.consistency()?, base::types::Consistency::Local);
    call.cluster().await?;
    Ok(respond(call.api, Watch::default(), is_local))
}

/// Sends all switches at the beginning, and after each change.
#[derive(Default)]
struct Watch {
    index: Index,
    sent: Option<SwitchesInfo>,
}

impl Source for Watch {
    const PAUSE: Duration = Duration::from_millis(250);

    fn new_events(&mut self, cluster: &Arc<ClusterState>) -> Result<String, Error> {
        let mut text = String::new();
        // A stream also looks after each change of the node's status.
        if self.sent.is_none() || self.index.0 != cluster.index {
            let now = Some(info(&cluster.fleet));
            if self.sent != now {
                text += &format_event(None, "put", &now);
            }
            (self.index, self.sent) = (Index(cluster.index), now);
        }
        Ok(text)
    }

    fn progress(&self) -> String {
        format_event(None, "progress", &FleetProgress { index: self.index })
    }
}

fn info(fleet: &Fleet) -> SwitchesInfo {
    let switches = &fleet.switches;
    let mut users: BTreeMap<Feature, BTreeSet<String>> = BTreeMap::new();
    let mut degraded = Vec::new();
    for spec in fleet
        .view
        .services
        .values()
        .map(|service| &service.current.spec)
    {
        for feature in spec.features() {
            let services = users.entry(feature.clone()).or_default();
            services.insert(spec.name.clone());
        }
        let admitted_percent = switches.level.admitted_percent(spec.class);
        if admitted_percent < 100 && spec.is_reachable() {
            degraded.push(DegradedService {
                service: spec.name.clone(),
                admitted_percent,
            });
        }
    }
    let named = users.keys().map(|feature| feature.name.clone()).collect();
    for name in switches.features_off.difference(&named).cloned() {
        let category = None;
        users.insert(Feature { name, category }, BTreeSet::new());
    }
    let features = users.into_iter().map(|(feature, services)| FeatureInfo {
        enabled: !switches.is_off(&feature),
        name: feature.name,
        category: feature.category,
        services: services.into_iter().collect(),
    });
    SwitchesInfo {
        level: switches.level,
        degraded,
        features: features.collect(),
        categories_off: switches.categories_off.iter().cloned().collect(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-F13.
    #[test]
    fn a_watch_sends_the_switches_first_and_then_only_after_a_change() {
        let (mut watch, mut cluster) = (Watch::default(), ClusterState::default());
        let mut next = |cluster: &mut ClusterState| {
            cluster.index += 1;
            watch.new_events(&Arc::new(cluster.clone())).unwrap()
        };
        assert!(next(&mut cluster).starts_with("event: put\ndata: {\"level\":\"normal\""));
        assert_eq!(next(&mut cluster), "");
        let off = &mut Arc::make_mut(&mut cluster.fleet.switches).features_off;
        off.insert("search".to_owned());
        assert!(next(&mut cluster).contains(r#"{"name":"search","enabled":false"#));
    }
}
