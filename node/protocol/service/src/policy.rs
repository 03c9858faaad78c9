//! Which calls to a service the proxies let in: degradation levels, feature switches, and the share
//! that an operator admits. Managers resolve all of them to one [`CallPolicy`] for each service.

use crate::class::Class;
use crate::slo::Slo;
use crate::{Spec, check};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::str::FromStr;

/// How much of its work the cluster gives up. Services of the class `critical` always get calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum DegradationLevel {
    /// All services get their calls.
    #[default]
    Normal,
    /// Services of the class `low` get none.
    Partial,
    /// Also, services of the class `normal` get only half.
    Severe,
    /// Only services of the class `critical` get calls.
    Emergency,
}

/// A part of a product that operators can switch off.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
pub struct Feature {
    #[schemars(pattern(check::NAME_PATTERN))]
    pub name: String,
    /// All features of a category can be switched off together.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    #[schemars(pattern(check::NAME_PATTERN))]
    pub category: Option<String>,
}

/// What a proxy must know about a service to admit and to judge its calls.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct CallPolicy {
    pub class: Class,
    /// Share of the calls that are let in, percent. Absent: all.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub admitted_percent: Option<u32>,
    /// The features of its routes that are off.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub features_off: BTreeSet<Feature>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub slo: Option<Slo>,
    /// The aliases that lead only to tasks that pass a check.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub alias_checks: BTreeMap<String, crate::names::RoutingCheck>,
}

impl DegradationLevel {
    pub const ALL: [Self; 4] = [Self::Normal, Self::Partial, Self::Severe, Self::Emergency];

    /// Share of the calls to a service of `class` that are let in.
    pub fn admitted_percent(self, class: Class) -> u32 {
        match (self, class) {
            (Self::Normal, _) | (_, Class::Critical) | (Self::Partial, Class::Normal) => 100,
            (Self::Severe, Class::Normal) => 50,
            (Self::Emergency, _) | (_, Class::Low) => 0,
        }
    }
}

impl fmt::Display for DegradationLevel {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        // The name in JSON.
        self.serialize(out)
    }
}

impl FromStr for DegradationLevel {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let found = Self::ALL
            .into_iter()
            .find(|class| class.to_string() == text);
        found.ok_or_else(|| "use normal, partial, severe or emergency".to_owned())
    }
}

/// Parses the form of the command line: `[CATEGORY/]NAME`.
impl FromStr for Feature {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parts = text.split_once('/');
        let feature = Feature {
            name: parts.map_or(text, |(_, name)| name).to_owned(),
            category: parts.map(|(category, _)| category.to_owned()),
        };
        feature.check().map(|()| feature)
    }
}

impl Feature {
    fn check(&self) -> Result<(), String> {
        check::name("the name of a feature", &self.name)?;
        let category = self.category.as_deref();
        category.map_or(Ok(()), |category| {
            check::name("the category of a feature", category)
        })
    }
}

impl Spec {
    /// The features of the service and of its routes.
    pub fn features(&self) -> impl Iterator<Item = &Feature> {
        let of_routes = self.routes.iter().flat_map(|route| &route.feature);
        self.feature.iter().chain(of_routes)
    }

    pub(crate) fn check_policy(&self, faults: &mut Vec<String>) {
        let features = self.features().take(check::LIST_LEN_MAX + 1);
        faults.extend(features.filter_map(|feature| feature.check().err()));
        if let Some(slo) = &self.slo {
            slo.check(faults);
        }
        self.check_ramp(faults);
        for (key, is_set) in [
            ("feature", self.feature.is_some()),
            ("slo", self.slo.is_some()),
            ("update.ramp", self.update.ramp.is_some()),
        ] {
            if is_set && !self.is_reachable() {
                faults.push(format!(
                    "`{key}` needs a port: add one to `ports` or `expose`, or remove `{key}`"
                ));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// N-F13.
    #[test]
    fn each_level_refuses_more_and_none_refuses_critical_services() {
        let of = |class| DegradationLevel::ALL.map(|level| level.admitted_percent(class));
        assert_eq!(of(Class::Low), [100, 0, 0, 0]);
        assert_eq!(of(Class::Normal), [100, 100, 50, 0]);
        assert_eq!(of(Class::Critical), [100; 4]);
    }

    #[test]
    fn a_policy_needs_a_port_and_replaces_no_tasks() {
        let mut spec = Spec::new("web", &["web"]);
        spec.class = Class::Low;
        spec.feature = Some("extras/search".parse().unwrap());
        spec.slo = Some(Slo::new("99".parse().unwrap()));
        spec.update.ramp = Some(Default::default());
        assert_eq!(spec.check().unwrap_err().len(), 3);
        assert!(!spec.needs_rollout(&Spec::new("web", &["web"])));
    }
}
