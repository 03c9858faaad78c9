//! Tests of the notifier with a log and a receiver that can fail, and of the payloads.

use super::notifier::*;
use super::{check_url, payload};
use api_types::cluster::ManagerHealth;
use api_types::conditions::{ConditionKind as Kind, HealthCondition};
use base::map::PersistentMap;
use base::types::NodeId;
use cluster_types::webhooks::{Webhook, WebhookFormat};
use serde_json::Value;

const NOTHING: [&str; 0] = [];

#[derive(Default)]
struct World {
    notifier: Notifier,
    webhooks: PersistentMap<String, Webhook>,
    duty: Duty,
    is_log_down: bool,
    is_receiver_down: bool,
    wall_ms: u64,
    requests: Vec<Notification>,
}

impl World {
    fn new(format: WebhookFormat) -> Self {
        let mut world = World {
            duty: Duty::Leader,
            ..World::default()
        };
        let settings = &mut world.webhooks.or_default("ops".to_owned()).settings;
        (settings.format, settings.cluster_name) = (format, "prod".to_owned());
        world
    }

    /// Returns the changes that the receiver got: `+KEY` for firing, `-KEY` for resolved.
    fn run(&mut self, ticks: u64, conditions: &[HealthCondition]) -> Vec<String> {
        let mut received = Vec::new();
        for _ in 0..ticks {
            self.wall_ms += 10_000;
            let seen = Observation {
                duty: self.duty,
                has_quorum: self.duty == Duty::Leader,
                conditions: conditions.to_vec(),
                wall_ms: self.wall_ms,
            };
            let notifications = self.notifier.tick(&self.webhooks, &seen);
            self.record();
            for notification in notifications {
                self.requests.push(notification.clone());
                if self.is_receiver_down {
                    self.notifier.sent(&notification, Err("down".to_owned()));
                    break;
                }
                self.notifier.sent(&notification, Ok(()));
                for alert in notification
                    .alerts
                    .iter()
                    .filter(|alert| !alert.is_delivered)
                {
                    let sign = if alert.ended_ms.is_none() { '+' } else { '-' };
                    received.push(format!("{sign}{}", alert.key()));
                }
            }
            self.record();
        }
        received
    }

    fn record(&mut self) {
        if !self.is_log_down {
            for (name, alerts) in std::mem::take(&mut self.notifier.unrecorded) {
                let webhook = self.webhooks.get_mut(&name).unwrap();
                alerts.values().for_each(|alert| webhook.record(alert));
            }
        }
    }

    fn last_payload(&self) -> payload::Payload {
        payload::render(self.requests.last().unwrap())
    }
}

fn down(service: &str) -> HealthCondition {
    Kind::ServiceDown.of(service, format!("service {service} is down"))
}

#[test]
fn every_kind_fires_and_resolves_once_across_leader_changes() {
    for kind in Kind::ALL {
        let (mut world, name) = (World::new(WebhookFormat::Slack), kind.info().name);
        let present = [kind.of("a", "one"), kind.of("a", "two")];
        assert_eq!(world.run(FAILURE_TICKS - 1, &present), NOTHING);
        assert_eq!(world.run(WARNING_TICKS, &present), [format!("+{name}/a")]);
        world.notifier = Notifier::default();
        assert_eq!(world.run(50, &present), NOTHING);
        world.notifier = Notifier::default();
        assert_eq!(world.run(RESOLVE_TICKS, &[]), NOTHING);
        assert_eq!(world.run(50, &[]), [format!("-{name}/a")]);
        assert!(world.webhooks["ops"].alerts.is_empty());
    }
}

#[test]
fn flapping_is_one_alert_and_rare_blips_are_none() {
    for (pause, expected) in [(RESOLVE_TICKS - 1, 1), (RESOLVE_TICKS, 0)] {
        let mut world = World::new(WebhookFormat::Slack);
        for _ in 0..20 {
            world.run(1, &[down("web")]);
            world.run(pause, &[]);
        }
        assert_eq!(world.requests.len(), expected);
    }
}

#[test]
fn warnings_wait_longer_and_can_be_left_out() {
    let mut world = World::new(WebhookFormat::Slack);
    let low = [Kind::DiskLow.of("m1", "")];
    assert_eq!(world.run(WARNING_TICKS - 1, &low), NOTHING);
    world
        .webhooks
        .get_mut("ops")
        .unwrap()
        .settings
        .failures_only = true;
    assert_eq!(world.run(50, &low), NOTHING);
}

#[test]
fn full_disk_is_reported_once_although_nothing_can_be_written() {
    let mut world = World::new(WebhookFormat::Slack);
    world.is_log_down = true;
    assert_eq!(
        world.run(50, &[Kind::DiskFull.of("m1", "")]),
        ["+disk_full/m1"]
    );
    let unreachable = [Kind::ManagerUnreachable.of("m1", "")];
    assert_eq!(world.run(50, &unreachable), ["+manager_unreachable/m1"]);
    assert_eq!(
        world.run(50, &[]),
        ["-disk_full/m1", "-manager_unreachable/m1"]
    );
    world.is_log_down = false;
    assert_eq!(world.run(50, &[]), NOTHING);
}

#[test]
fn survivor_reports_lost_quorum_and_the_next_leader_resolves_it() {
    let mut world = World::new(WebhookFormat::Slack);
    assert_eq!(world.run(10, &[down("web")]), ["+service_down/web"]);
    (world.duty, world.is_log_down) = (Duty::Survivor, true);
    let lost = [Kind::NoLeader.of("m1", "")];
    assert_eq!(world.run(50, &lost), ["+no_leader/m1"]);
    // It restarts, and reads its file.
    let saved = std::mem::take(&mut world.notifier).unrecorded;
    world.notifier.unrecorded = saved;
    assert_eq!(world.run(50, &lost), NOTHING);
    (world.duty, world.is_log_down) = (Duty::Idle, false);
    assert_eq!(world.run(1, &[]), NOTHING);
    (world.duty, world.notifier) = (Duty::Leader, Notifier::default());
    assert_eq!(world.run(50, &[down("web")]), ["-no_leader/m1"]);
}

#[test]
fn flapping_quorum_is_reported() {
    let mut world = World::new(WebhookFormat::Slack);
    for _ in 0..FAILURE_TICKS {
        world.duty = Duty::Survivor;
        world.run(1, &[Kind::NoLeader.of("m1", "")]);
        world.duty = Duty::Idle;
        world.run(1, &[]);
    }
    assert_eq!(world.requests.len(), 1);
}

#[test]
fn one_of_the_connected_survivors_reports() {
    let reporters = |first: &[Kind]| {
        let managers = [("m1", first), ("m2", &[Kind::NoLeader][..])].map(|(name, kinds)| {
            let conditions = kinds.iter().map(|kind| kind.of(name, "")).collect();
            ManagerHealth {
                id: NodeId(1),
                name: name.to_owned(),
                health: Some(crate::cluster::health::answer(
                    &manager_api::testing::status(),
                    conditions,
                )),
                unreachable: String::new(),
            }
        });
        ["m1", "m2"].map(|name| reports_lost_quorum(name, &managers))
    };
    assert_eq!(reporters(&[Kind::NoLeader]), [true, false]);
    assert_eq!(
        reporters(&[Kind::NoLeader, Kind::WebhookFails]),
        [true, true]
    );
    assert_eq!(reporters(&[Kind::ManagerNotReady]), [false, true]);
    assert_eq!(reporters(&[]), [false, false]);
}

#[test]
fn failing_receiver_is_retried_with_backoff_and_learns_what_it_missed() {
    let mut world = World::new(WebhookFormat::Slack);
    world.is_receiver_down = true;
    world.run(FAILURE_TICKS + 1 + 2 + 4 + 8 + 12 + 12, &[down("web")]);
    assert_eq!(world.requests.len(), 7);
    assert_eq!(
        world.notifier.problem().unwrap(),
        "webhook ops is failing: down"
    );
    world.run(50, &[]);
    world.is_receiver_down = false;
    assert_eq!(world.run(12, &[]), ["-service_down/web"]);
    assert_eq!(world.notifier.problem(), None);
}

#[test]
fn heartbeat_needs_quorum() {
    let mut world = World::new(WebhookFormat::Heartbeat);
    world.run(60, &[down("web")]);
    world.duty = Duty::Survivor;
    world.run(60, &[]);
    assert_eq!(world.requests.len(), 10);
    assert_eq!(world.last_payload().body, "");
}

#[test]
fn mass_outage_is_one_bounded_message() {
    let mut world = World::new(WebhookFormat::Ntfy);
    let all = Vec::from_iter((0..100).map(|number| down(&format!("{number:060}"))));
    assert_eq!(world.run(20, &all).len(), ALERTS_PER_KIND_MAX);
    assert_eq!(world.requests.len(), 1);
    let payload = world.last_payload();
    assert!(payload.headers.contains(&("x-priority", "high".to_owned())));
    assert!(payload.body.len() < 2_000 && payload.body.contains(" more: "));
}

#[test]
fn alertmanager_group_fires_until_all_its_alerts_are_resolved() {
    let mut world = World::new(WebhookFormat::Alertmanager);
    let mut body_after = |conditions: &[HealthCondition]| {
        world.run(10, conditions);
        serde_json::from_str::<Value>(&world.last_payload().body).unwrap()
    };
    let both = body_after(&[down("db"), down("web")]);
    let (half, none) = (body_after(&[down("web")]), body_after(&[]));
    assert_eq!(both["alerts"][0]["labels"]["object"], "db");
    assert_eq!(both["alerts"][0]["startsAt"], "1970-01-01T00:00:10.000Z");
    assert_eq!(half["alerts"][0]["endsAt"], "1970-01-01T00:01:40.000Z");
    assert_eq!(half["status"], "firing");
    assert_eq!(none["status"], "resolved");
    assert_eq!(none["groupKey"], both["groupKey"]);
    assert_eq!(
        none["alerts"][0]["fingerprint"],
        both["alerts"][1]["fingerprint"]
    );
}

#[test]
fn slack_text_has_advice_and_no_mentions() {
    let mut world = World::new(WebhookFormat::Slack);
    world.run(10, &[Kind::ServiceDown.of("web", "<!channel>")]);
    let body: Value = serde_json::from_str(&world.last_payload().body).unwrap();
    let expected = "*[FAILURE] service down (Seaworthy cluster prod)*\n&lt;!channel&gt;\n\
        Next: seaworthy service explain web\n\
        Handbook: file:///usr/share/seaworthy/operate/handbook/alerts.md#seaworthyservicedown";
    assert_eq!(body["text"], expected);
}

#[test]
fn only_http_urls_are_accepted() {
    for url in ["http://[::1]:80/a?b=c", "https://:token@example.com/topic"] {
        assert!(check_url(url).is_ok(), "{url}");
    }
    for url in [
        "",
        "example.com/a",
        "file:///etc/passwd",
        "https://",
        "http://a/b c",
    ] {
        assert!(check_url(url).is_err(), "{url}");
    }
}
