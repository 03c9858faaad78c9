//! The degradation level and the feature switches of the cluster, and what they mean for the calls
//! to a service.

use scheduler::model::Service;
use serde::{Deserialize, Serialize};
use service::policy::{CallPolicy, DegradationLevel, Feature};
use std::collections::BTreeSet;

/// Maximum number of features and categories that are off.
pub const SWITCHES_MAX: usize = 1_000;

/// What operators have switched off.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Switches {
    pub level: DegradationLevel,
    pub features_off: BTreeSet<String>,
    pub categories_off: BTreeSet<String>,
}

/// Why a service gets only a part of its calls.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Restriction {
    /// Share of the calls that are let in.
    pub percent: u32,
    /// The cause, and the command that ends it.
    pub reason: String,
}

impl Switches {
    /// A feature is off if it or its category is.
    pub fn is_off(&self, feature: &Feature) -> bool {
        let is_listed = |category| self.categories_off.contains(category);
        self.features_off.contains(&feature.name) || feature.category.iter().any(is_listed)
    }

    /// Everything that keeps calls from the whole service. The lowest share holds.
    pub fn restrictions(&self, service: &Service) -> Vec<Restriction> {
        let (spec, mut all) = (&service.current.spec, Vec::new());
        let mut add = |percent, reason| all.push(Restriction { percent, reason });
        if let Some(share) = service.admitted {
            let reason = match share.resumed_from_percent {
                Some(_) => "a gradual resume is in progress".to_owned(),
                None => format!(
                    "set by an operator; `seaworthy service traffic resume {}` lifts it",
                    spec.name
                ),
            };
            add(share.percent, reason);
        }
        if let percent @ ..100 = self.level.admitted_percent(spec.class) {
            let reason = format!(
                "the degradation level is {}; `seaworthy cluster degradation set normal` lifts it",
                self.level
            );
            add(percent, reason);
        }
        if let Some(feature) = spec.feature.as_ref().filter(|feature| self.is_off(feature)) {
            let name = &feature.name;
            add(
                0,
                format!("the feature {name} is off; see `seaworthy feature ls`"),
            );
        }
        all
    }

    /// What the proxies must know about the service.
    pub fn policy(&self, service: &Service) -> CallPolicy {
        let spec = &service.current.spec;
        let of_routes = spec.routes.iter().flat_map(|route| &route.feature);
        let shares = self.restrictions(service).into_iter();
        CallPolicy {
            class: spec.class,
            admitted_percent: shares.map(|restriction| restriction.percent).min(),
            features_off: of_routes
                .filter(|feature| self.is_off(feature))
                .cloned()
                .collect(),
            slo: spec.slo,
            alias_checks: spec.container.alias_checks.clone(),
        }
    }
}
