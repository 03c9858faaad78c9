//! `service traffic` with its verbs, `cluster degradation` and `feature`.

use crate::services::of;
use crate::traffic::args::{Degradation, DegradationVerb, Feature, Switch, Traffic, TrafficVerb};
use crate::{CommandOutput, Error, table, traffic};
use api_types::Call;
use api_types::operations::{AdmitCalls, ResumeCalls, SetDegradation, SetFeature, ShowSwitches};
use api_types::switches::{
    AdmitRequest, DegradationRequest, FeatureInfo, FeatureRequest, SwitchesInfo,
};
use client::remote::Remote;

pub(crate) async fn traffic(options: Traffic, remote: &Remote) -> Result<CommandOutput, Error> {
    let (name, percent) = match (options.name, options.verb) {
        (None, None) => return traffic::calls(remote).await,
        (Some(name), None) => return traffic::traffic(&name, remote).await,
        (Some(name), Some(_)) => {
            let message = format!("unexpected {name} before the command");
            return Err(Error::usage(message, "put the service after the command"));
        }
        (None, Some(TrafficVerb::Reset(options))) => {
            return crate::traffic::reset::run(options, remote).await;
        }
        (None, Some(TrafficVerb::Set { name, percent })) => (name, percent),
        (None, Some(TrafficVerb::Stop { name })) => (name, 0),
        (None, Some(TrafficVerb::Resume { name, gradual })) if gradual => {
            let json = remote.send(of::<ResumeCalls>(&name)).await?;
            let text = format!(
                "{name} resumes gradually; to see its steps: seaworthy events --service {name} --follow\n"
            );
            return Ok(CommandOutput::new(json, text));
        }
        (None, Some(TrafficVerb::Resume { name, .. })) => (name, 100),
    };
    let call = of::<AdmitCalls>(&name).body(&AdmitRequest { percent });
    let json = remote.send(call).await?;
    let text = match percent {
        100 => format!("traffic to {name} resumed\n"),
        _ => format!(
            "{name} gets {percent} % of its traffic; to resume: seaworthy service traffic \
             resume {name} --gradual\n"
        ),
    };
    Ok(CommandOutput::new(json, text))
}

pub(crate) async fn degradation(
    options: Degradation,
    remote: &Remote,
) -> Result<CommandOutput, Error> {
    if let Some(DegradationVerb::Set { level }) = options.verb {
        let call = Call::<SetDegradation>::new().body(&DegradationRequest { level });
        remote.send(call).await?;
    }
    let (answer, json) = remote.call(Call::<ShowSwitches>::new()).await?;
    let SwitchesInfo {
        level, degraded, ..
    } = answer.switches;
    let mut text = format!("degradation level: {level}\n");
    if !degraded.is_empty() {
        let rows = degraded.into_iter();
        let rows =
            rows.map(|degraded| vec![degraded.service, format!("{} %", degraded.admitted_percent)]);
        text += &format!("\n{}", table::table(&["service", "traffic admitted"], rows));
        text += "warning: requests from critical services to these are also rejected; to keep one \
         that they need: seaworthy service update NAME --class critical\n";
    }
    Ok(CommandOutput::new(json, text))
}

pub(crate) async fn feature(verb: Feature, remote: &Remote) -> Result<CommandOutput, Error> {
    let request = |switch: Switch, enabled| FeatureRequest {
        is_category: switch.category.is_some(),
        name: switch
            .category
            .or(switch.name.map(without_category))
            .unwrap_or_default(),
        enabled,
    };
    let request = match verb {
        Feature::Ls => None,
        Feature::Enable(switch) => Some(request(switch, true)),
        Feature::Disable(switch) => Some(request(switch, false)),
    };
    if let Some(request) = &request {
        remote.send(Call::<SetFeature>::new().body(request)).await?;
    }
    let (answer, json) = remote.call(Call::<ShowSwitches>::new()).await?;
    let text = features_text(&answer.switches, request.as_ref());
    Ok(CommandOutput::new(json, text))
}

/// Accepts `CATEGORY/NAME`, as `--feature` does. A switch is known by the name alone.
fn without_category(feature: String) -> String {
    match feature.split_once('/') {
        Some((_, name)) => name.to_owned(),
        None => feature,
    }
}

/// All features, or those that a request concerns.
fn features_text(switches: &SwitchesInfo, request: Option<&FeatureRequest>) -> String {
    let is_concerned = |feature: &&FeatureInfo| match request {
        Some(request) if request.is_category => feature.category.as_ref() == Some(&request.name),
        Some(request) => feature.name == request.name,
        None => true,
    };
    let features = switches.features.iter().filter(is_concerned);
    let rows = features.clone().map(|feature| {
        vec![
            feature.name.clone(),
            feature.category.as_deref().unwrap_or("-").to_owned(),
            if feature.enabled { "on" } else { "off" }.to_owned(),
            feature.services.join(", "),
        ]
    });
    let mut text = table::table(&["feature", "category", "state", "services"], rows);
    if !switches.categories_off.is_empty() {
        let names = switches.categories_off.join(", ");
        text += &format!("disabled categories: {names}\n");
    }
    if request.is_some_and(|request| request.enabled && !request.is_category) {
        for feature in features.clone() {
            let is_off = |category: &&String| switches.categories_off.contains(category);
            if let Some(category) = feature.category.as_ref().filter(is_off) {
                text += &format!(
                    "{} stays off while its category is: seaworthy feature enable --category {category}\n",
                    feature.name
                );
            }
        }
    }
    if let Some(request) =
        request.filter(|_| features.clone().all(|feature| feature.services.is_empty()))
    {
        let name = &request.name;
        text += &format!(
            "no service refers to {name}: it only affects applications that read the feature \
             flags\n"
        );
    }
    text
}

#[cfg(test)]
#[expect(clippy::disallowed_methods, reason = "#[tokio::test] builds a runtime")]
mod tests {
    use super::*;
    use crate::test_terminal::TestTerminal;

    #[test]
    fn an_enabled_feature_names_the_category_that_keeps_it_off() {
        let switches = SwitchesInfo {
            level: service::policy::DegradationLevel::Normal,
            degraded: Vec::new(),
            features: vec![FeatureInfo {
                name: "recs".to_owned(),
                category: Some("extra".to_owned()),
                enabled: false,
                services: vec!["web".to_owned()],
            }],
            categories_off: vec!["extra".to_owned()],
        };
        let request = FeatureRequest {
            name: without_category("extra/recs".to_owned()),
            is_category: false,
            enabled: true,
        };
        let text = features_text(&switches, Some(&request));
        assert!(text.contains("recs stays off while its category"), "{text}");
        assert!(!features_text(&switches, None).contains("stays off"));
    }

    /// N-F14.
    #[tokio::test]
    async fn each_verb_sets_its_share() {
        let terminal = TestTerminal::new(|_| (200, "{}".to_owned())).await;
        for (line, method, end, body) in [
            ("stop web", "PUT", "", r#"{"percent":0}"#),
            ("set web --percent=30", "PUT", "", r#"{"percent":30}"#),
            ("resume web", "PUT", "", r#"{"percent":100}"#),
            ("resume web --gradual", "POST", "/ramp", ""),
        ] {
            let run = terminal.run(&format!("service traffic {line}")).await;
            assert_eq!(run.code, 0, "{run:?}");
            let sent = terminal.requests.lock().unwrap().pop().unwrap();
            let expected = format!("{method} /v1/services/web/admitted{end}");
            assert_eq!((sent.line, &*sent.body), (expected, body));
        }
        assert_eq!(terminal.run("service traffic db stop web").await.code, 2);
        terminal.run("service traffic -- stop").await;
        assert_eq!(terminal.request_lines(), ["GET /v1/services/stop/traffic"]);
    }
}
