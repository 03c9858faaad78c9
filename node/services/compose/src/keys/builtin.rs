//! `x-builtin`: the cluster's own Kafka or etcd API replaces a container.

use super::{Report, field};
use crate::yaml::{Key, Node};
use service::builtin::Builtin;

/// The keys that say who reaches the service. The others describe the container, for Docker.
pub(super) const KEPT: [&str; 4] = ["networks", "container_name", "hostname", "labels"];

/// None for an ordinary service. If its image could be replaced, a note says so.
pub(super) fn read(name: &Key, service: &Node, report: &mut Report) -> Option<Builtin> {
    let path = format!("services.{}", name.name);
    let Some(node) = field(service, "x-builtin") else {
        let protocol = of_image(field(service, "image")?.text()?)?.name();
        if report.stack.is_some() {
            let why = format!(
                "`x-builtin: {protocol}` would replace this container with the cluster's replicated {protocol} API, which starts empty"
            );
            report.note(name.line, &path, &why);
        }
        return None;
    };
    let builtin = match node.text() {
        Some("kafka") => Builtin::Kafka,
        Some("etcd") => Builtin::Etcd,
        Some("false") => return None,
        _ => {
            report.error(node.line, &path, "`x-builtin` must be kafka, etcd or false");
            return None;
        }
    };
    if let Some(ports) = field(service, "ports") {
        let why = "`ports` of a built-in service are not published: clients outside use the managers' ports, with an API key";
        report.note(ports.line, &path, why);
    }
    Some(builtin)
}

fn of_image(image: &str) -> Option<Builtin> {
    match image.rsplit('/').next()?.split([':', '@']).next()? {
        "kafka" | "kafka-native" | "cp-kafka" | "cp-server" | "confluent-local" | "redpanda" => {
            Some(Builtin::Kafka)
        }
        "etcd" => Some(Builtin::Etcd),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::super::stack_tests::stack;

    #[test]
    fn builtin_service_keeps_only_its_names_and_networks() {
        let text = "
name: shop
services:
  app: {image: a, networks: [back], depends_on: {kafka: {condition: service_healthy}}}
  kafka:
    x-builtin: kafka
    image: apache/kafka
    ports: ['9092:9092']
    depends_on: [zookeeper]
    networks: {back: {aliases: [broker]}}
  store: {image: 'quay.io/coreos/etcd:v3.5.21'}
networks: {back: {internal: true}}
";
        let file = stack(text, &[]).unwrap();
        let kafka = file
            .specs
            .iter()
            .find(|spec| spec.name == "shop-kafka")
            .unwrap();
        assert_eq!(kafka.builtin_prefix().unwrap(), "_stack.shop.kafka.");
        assert!(
            kafka.networks().contains("shop_back") && kafka.container.aliases.contains("broker")
        );
        assert!(kafka.image.is_none() && kafka.ports.is_empty() && kafka.replicas == 0);
        assert!(
            file.notes
                .iter()
                .any(|note| note.contains("`x-builtin: etcd` would"))
        );
    }
}
