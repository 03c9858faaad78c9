//! What a standby site does with a service (`docs/operate/sites.md`).

use crate::spec::{RestartCondition, Spec};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// What a standby site does with a service until a failover.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Standby {
    /// Only keeps the specification.
    Cold,
    /// Pulls the image on each matching worker, and runs nothing.
    #[default]
    Prepared,
    /// Runs the tasks. Not for jobs, and not with volumes.
    Warm,
}

impl Standby {
    pub const ALL: [Standby; 3] = [Standby::Cold, Standby::Prepared, Standby::Warm];

    pub fn name(self) -> &'static str {
        match self {
            Standby::Cold => "cold",
            Standby::Prepared => "prepared",
            Standby::Warm => "warm",
        }
    }

    pub fn parse(text: &str) -> Result<Self, String> {
        let found = Self::ALL.into_iter().find(|mode| mode.name() == text);
        found.ok_or_else(|| "use cold, prepared or warm".to_owned())
    }
}

impl Spec {
    pub(crate) fn check_standby(&self, faults: &mut Vec<String>) {
        let why = match self.standby {
            Standby::Cold | Standby::Prepared => return,
            _ if !self.volumes.is_empty() => "each site would write its own volumes",
            _ if self.needs_lease() => "both sites would write its network volume",
            _ if self.restart.condition != RestartCondition::Always => {
                "each site would run this job"
            }
            Standby::Warm => return,
        };
        faults.push(format!("`standby` is `warm`, but {why}: use `prepared`"));
    }
}

#[test]
fn only_services_without_volumes_that_are_no_jobs_can_be_warm() {
    let check = |rest: &str| {
        let text = format!("name = 'a'\ncommand = ['a']\nstandby = 'warm'\n{rest}");
        let spec: Spec = toml::from_str(&text).unwrap();
        spec.check()
            .map(|()| spec)
            .map_err(|faults| faults.concat())
    };
    assert!(!check("").unwrap().needs_rollout(&Spec::new("a", &["a"])));
    for rest in [
        "volumes = [{ volume = 'v', target = '/v' }]",
        "volumes = [{ volume = 'v', target = '/v', shared = true }]",
        "restart.condition = 'on-failure'",
        "schedule = '0 0 * * *'\nrestart.condition = 'never'",
    ] {
        assert!(check(rest).unwrap_err().contains("`warm`"), "{rest}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_are_parsed_by_name() {
        assert_eq!(Standby::parse("cold"), Ok(Standby::Cold));
        assert_eq!(Standby::parse("prepared"), Ok(Standby::Prepared));
        assert_eq!(Standby::parse("warm"), Ok(Standby::Warm));
        assert!(Standby::parse("hot").is_err());
    }
}
