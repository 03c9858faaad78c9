//! A blueprint as TOML. A file of machines is one without services. Defaults are not written.

use crate::check::MACHINES_MAX;
use crate::strip::PROGRAM;
use crate::{Blueprint, Machine, Role, Service, Settings, Topic, ZONE_LABEL};
use base::json_text::without_position;
use base::knobs::Profile;
use base::tolerant::UnknownFields;
use serde::Deserialize;
use serde_json::{Map, Value, json};
use service::status::Availability;
use service::{Spec, units};
use std::collections::BTreeMap;

/// Grows when an earlier program would misread a file. A file without the number has format 1.
const FORMAT: i64 = 1;
const HEADING: &str = "# A cluster, for `storm rehearse`. Edit it to try a change.\n";
/// Keys that are written before all others of their table.
const FIRST_KEYS: [&str; 9] = [
    "name",
    "role",
    "zone",
    "cpus",
    "memory",
    "partitions",
    "replicas",
    "start_time",
    "tasks",
];

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct File {
    #[serde(rename = "format")]
    _format: i64,
    notes: Vec<String>,
    settings: SettingsTable,
    machine: Vec<MachineTable>,
    service: Vec<ServiceTable>,
    volumes: BTreeMap<String, String>,
    topic: Vec<TopicTable>,
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct SettingsTable {
    profile: Option<Profile>,
    down_after: Option<String>,
    zone_round_trip: Option<String>,
    floating_ip: Option<String>,
    load_balancer: Option<String>,
    #[serde(default)]
    relays: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct MachineTable {
    name: String,
    /// So many equal machines: `NAME1`, `NAME2`, ...
    count: Option<usize>,
    role: Option<Role>,
    zone: Option<String>,
    cpus: Option<f64>,
    memory: Option<String>,
    #[serde(default)]
    labels: BTreeMap<String, String>,
    platform: Option<String>,
    #[serde(default)]
    availability: Availability,
}

#[derive(Deserialize)]
struct ServiceTable {
    name: String,
    start_time: Option<String>,
    #[serde(default)]
    tasks: Vec<String>,
    /// The name of `depends_on` in version 0.1.
    #[serde(default)]
    needs: Vec<String>,
    #[serde(default)]
    has_host_mounts: bool,
    compose_name: Option<String>,
    unread_image: Option<String>,
    #[serde(default)]
    gaps: Vec<String>,
    #[serde(default)]
    process: bool,
    #[serde(flatten)]
    spec: Map<String, Value>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct TopicTable {
    name: String,
    partitions: Option<u32>,
    replicas: Option<u32>,
    #[serde(default)]
    placement: Vec<Vec<String>>,
}

/// Whether `text` is meant as a blueprint, also if it has mistakes.
pub(crate) fn is_blueprint(text: &str) -> bool {
    let prefixes = ["[[machine", "machine =", "format ="];
    text.lines()
        .any(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)))
}

/// The role of the machine at `index` if none is stated, as with `seaworthy init` and `join`.
pub(crate) fn default_role(index: usize, machines: usize) -> Role {
    if index == 0 || index < 3 && machines >= 3 {
        Role::Both
    } else {
        Role::Worker
    }
}

impl Blueprint {
    /// Reads and checks a file. The error names the line or the table, but not the file.
    pub fn parse(text: &str) -> Result<Self, String> {
        let message = |error: toml::de::Error| error.to_string().trim_end().to_owned();
        let keys: toml::Table = toml::from_str(text).map_err(message)?;
        let format = keys.get("format").and_then(toml::Value::as_integer);
        if let Some(format) = format.filter(|format| *format != FORMAT) {
            return Err(format!(
                "it has format {format}, but this binary reads format {FORMAT}: use the `storm` \
                 of the cluster's version"
            ));
        }
        let file: File = toml::from_str(text).map_err(message)?;
        let machines = machines(&file.machine)?;
        let managers = machines.iter().filter(|machine| machine.is_manager());
        let replicas = managers.take(3).count() as u32;
        let topic = |table: TopicTable| Topic {
            name: table.name,
            partitions: table.partitions.unwrap_or(1),
            replicas: table.replicas.unwrap_or(replicas),
            placement: table.placement,
        };
        let service = |table: ServiceTable| {
            let name = table.name.clone();
            table.read().map_err(|why| format!("service {name}: {why}"))
        };
        let blueprint = Blueprint {
            settings: Settings {
                profile: file.settings.profile,
                down_after_ms: time("down_after", file.settings.down_after)?,
                zone_round_trip_ms: time("zone_round_trip", file.settings.zone_round_trip)?,
                floating_ip: file.settings.floating_ip,
                load_balancer_ms: time("load_balancer", file.settings.load_balancer)?,
                relays: file.settings.relays,
            },
            machines,
            services: file
                .service
                .into_iter()
                .map(service)
                .collect::<Result<_, _>>()?,
            volumes: file.volumes,
            topics: file.topic.into_iter().map(topic).collect(),
            notes: file.notes,
            ..Blueprint::default()
        };
        blueprint.check()?;
        Ok(blueprint)
    }

    /// The text that [`Blueprint::parse`] reads.
    pub fn to_toml(&self) -> String {
        let mut text = format!("{HEADING}format = {FORMAT}\n");
        if !self.notes.is_empty() {
            let line = |note| format!("    {},\n", inline(&json!(note)));
            text += &format!(
                "notes = [\n{}]\n",
                String::from_iter(self.notes.iter().map(line))
            );
        }
        let settings = json!({
            "profile": self.settings.profile,
            "down_after": self.settings.down_after_ms.map(time_text),
            "zone_round_trip": self.settings.zone_round_trip_ms.map(time_text),
            "floating_ip": self.settings.floating_ip,
            "load_balancer": self.settings.load_balancer_ms.map(time_text),
            "relays": self.settings.relays,
        });
        text += &table("[settings]", &settings);
        for machine in &self.machines {
            text += &table("[[machine]]", &machine_keys(machine));
        }
        for service in &self.services {
            text += &table("[[service]]", &service_keys(service));
        }
        text += &table("[volumes]", &json!(self.volumes));
        for topic in &self.topics {
            let keys = json!({
                "name": topic.name,
                "partitions": topic.partitions,
                "replicas": topic.replicas,
                "placement": topic.placement,
            });
            text += &table("[[topic]]", &keys);
        }
        text
    }
}

fn machines(tables: &[MachineTable]) -> Result<Vec<Machine>, String> {
    let mut named = Vec::new();
    for table in tables {
        let name = &table.name;
        match table.count {
            None => named.push((name.clone(), table)),
            Some(count @ 1..=MACHINES_MAX) => {
                named.extend((1..=count).map(|number| (format!("{name}{number}"), table)));
            }
            Some(_) => {
                return Err(format!(
                    "machine {name}: `count` must be 1 to {MACHINES_MAX}"
                ));
            }
        }
    }
    // Once a file names its managers, it has no others.
    let has_managers = tables
        .iter()
        .any(|table| matches!(table.role, Some(Role::Manager | Role::Both)));
    let open = named
        .iter()
        .filter(|(_, table)| table.role.is_none())
        .count();
    let mut roles = (0..open)
        .filter(|_| !has_managers)
        .map(|at| default_role(at, open));
    let read = |(name, table): (String, &MachineTable)| {
        let role = table.role.or_else(|| roles.next()).unwrap_or(Role::Worker);
        table
            .read(&name, role)
            .map_err(|why| format!("machine {name}: {why}"))
    };
    named.into_iter().map(read).collect()
}

impl MachineTable {
    fn read(&self, name: &str, role: Role) -> Result<Machine, String> {
        let mut machine = Machine::new(name, role);
        machine.labels.extend(self.labels.clone());
        if let Some(zone) = &self.zone
            && machine
                .labels
                .insert(ZONE_LABEL.to_owned(), zone.clone())
                .is_some()
        {
            return Err("`zone` is also in `labels`: remove one".to_owned());
        }
        if let Some(cpus) = self.cpus {
            machine.capacity.cpu_milli = units::cpu(&cpus.to_string())?;
        }
        if let Some(memory) = &self.memory {
            machine.capacity.memory_bytes = units::bytes(memory)?;
        }
        machine.platform = self.platform.clone().unwrap_or(machine.platform);
        machine.availability = self.availability;
        Ok(machine)
    }
}

impl ServiceTable {
    fn read(mut self) -> Result<Service, String> {
        self.spec.insert("name".to_owned(), self.name.into());
        let text = Value::Object(self.spec).to_string();
        let mut spec = Spec::from_json(text.as_bytes(), UnknownFields::Deny)
            .map_err(|error| without_position(&error))?;
        spec.depends_on.extend(self.needs);
        self.tasks.truncate(spec.replicas as usize);
        Ok(Service {
            start_ms: time("start_time", self.start_time)?,
            tasks: self.tasks,
            has_host_mounts: self.has_host_mounts,
            compose_name: self.compose_name,
            unread_image: self.unread_image,
            gaps: self.gaps,
            is_process: self.process,
            ..Service::new(&spec)
        })
    }
}

fn time(key: &str, text: Option<String>) -> Result<Option<u64>, String> {
    let parsed = text.as_deref().map(units::time_ms).transpose();
    parsed.map_err(|why| format!("`{key}`: {why}"))
}

fn time_text(ms: u64) -> String {
    format!("{}s", ms as f64 / 1e3)
}

pub(crate) fn bytes_text(bytes: u64) -> String {
    let mut units = [(30, "GiB"), (20, "MiB"), (10, "KiB")].into_iter();
    let whole = units.find(|(shift, _)| bytes.trailing_zeros() >= *shift);
    let (shift, unit) = whole.unwrap_or((0, "B"));
    format!("{}{unit}", bytes >> shift)
}

fn machine_keys(machine: &Machine) -> Value {
    let optional = |machine: &Machine| {
        let mut labels = machine.labels.clone();
        let zone = labels.remove(ZONE_LABEL);
        json!({
            "zone": zone,
            "labels": labels,
            "platform": machine.platform,
            "availability": machine.availability,
        })
    };
    let mut keys = optional(machine);
    remove_defaults(&mut keys, &optional(&Machine::new("", machine.role)));
    keys["name"] = json!(machine.name);
    keys["role"] = json!(machine.role);
    if machine.is_worker() {
        keys["cpus"] = json!(machine.capacity.cpu_milli as f64 / 1e3);
        keys["memory"] = json!(bytes_text(machine.capacity.memory_bytes));
    }
    keys
}

fn service_keys(service: &Service) -> Value {
    let mut keys = json!(service.spec);
    remove_defaults(&mut keys, &json!(Spec::new("", &[PROGRAM])));
    if keys.get("mode").is_none() {
        keys["replicas"] = json!(service.spec.replicas);
    }
    keys["start_time"] = json!(service.start_ms.map(time_text));
    keys["tasks"] = json!(service.tasks);
    keys["compose_name"] = json!(service.compose_name);
    keys["unread_image"] = json!(service.unread_image);
    keys["has_host_mounts"] = json!(service.has_host_mounts.then_some(true));
    keys["gaps"] = json!(service.gaps);
    keys["process"] = json!(service.is_process.then_some(true));
    if service.host_network {
        keys["container"] = json!({ "host_network": true });
    }
    keys
}

fn remove_defaults(value: &mut Value, defaults: &Value) {
    if let Value::Object(fields) = value {
        fields.retain(|key, value| *value != defaults[key]);
        for (key, value) in fields {
            remove_defaults(value, &defaults[key]);
        }
    }
}

/// One line for each key, so that a machine or a service is one paragraph. Nothing if it is empty.
fn table(heading: &str, keys: &Value) -> String {
    let mut fields = Vec::from_iter(keys.as_object().into_iter().flatten());
    fields.retain(|(_, value)| !value.is_null() && **value != json!([]));
    fields.sort_by_key(|(key, _)| {
        FIRST_KEYS
            .iter()
            .take_while(|first| **first != key.as_str())
            .count()
    });
    if fields.is_empty() {
        return String::new();
    }
    let lines = Vec::from_iter(fields.into_iter().map(pair));
    format!("\n{heading}\n{}\n", lines.join("\n"))
}

fn pair((key, value): (&String, &Value)) -> String {
    if key
        .chars()
        .all(|c| c.is_ascii_alphanumeric() || "_-".contains(c))
        && !key.is_empty()
    {
        format!("{key} = {}", inline(value))
    } else {
        format!("{} = {}", inline(&json!(key)), inline(value))
    }
}

fn inline(value: &Value) -> String {
    match value {
        Value::Array(items) => format!("[{}]", Vec::from_iter(items.iter().map(inline)).join(", ")),
        Value::Object(fields) => {
            let set = fields.iter().filter(|(_, value)| !value.is_null());
            format!("{{ {} }}", Vec::from_iter(set.map(pair)).join(", "))
        }
        // TOML has the escapes of JSON, and needs one more.
        scalar => scalar.to_string().replace('\u{7f}', "\\u007f"),
    }
}
