//! Parts of a scenario that only a share of the seeds have.
//!
//! Some features need other timers and faults than the rest of a scenario. In a scenario of their
//! own they would never meet the other features. As variants they do, because each seed draws each
//! variant independently.

use crate::{Error, Scenario, Step};
use serde::{Deserialize, Serialize};

/// Settings and steps that some seeds add to their scenario.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Variant {
    pub name: String,
    /// Share of the seeds (0 to 1) that have it.
    pub share: f64,
    /// Factor (0 to 1) for the `chance` of the scenario's own steps. Too many faults at once leave
    /// the cluster nothing to do but to recover.
    #[serde(default = "unchanged")]
    pub other_steps: f64,
    /// Replaces these keys of the scenario's `cluster`. If two variants set one, the later wins.
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    pub cluster: toml::Table,
    /// The same for `workload`.
    #[serde(default, skip_serializing_if = "toml::Table::is_empty")]
    pub workload: toml::Table,
    /// Further steps.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub step: Vec<Step>,
}

fn unchanged() -> f64 {
    1.0
}

impl Scenario {
    /// The scenario of a seed that has drawn `variants`. It has no variants itself.
    ///
    /// # Errors
    /// If a variant has an unknown key or a wrong type. [`Scenario::parse`] rules that out.
    pub fn with_variants(&self, variants: &[&Variant]) -> Result<Scenario, Error> {
        let mut scenario = Scenario {
            variant: Vec::new(),
            ..self.clone()
        };

        for variant in variants {
            let describe = |why| Error::whole(format!("variant {}: {why}", variant.name));
            scenario.cluster = overlay(&scenario.cluster, &variant.cluster).map_err(describe)?;
            scenario.workload = overlay(&scenario.workload, &variant.workload).map_err(describe)?;
            for step in &mut scenario.step {
                step.chance *= variant.other_steps;
            }
        }

        let steps = variants.iter().flat_map(|variant| &variant.step);
        scenario.step.extend(steps.cloned());
        Ok(scenario)
    }

    /// Checks the scenario with each variant, and with all of them.
    pub(crate) fn check_variants(&self) -> Result<(), Error> {
        for variant in &self.variant {
            let shares = [variant.share, variant.other_steps];
            if !shares.iter().all(|share| (0.0..=1.0).contains(share)) {
                let name = &variant.name;
                let message = format!("variant {name}: share and other_steps must be 0 to 1");
                return Err(Error::whole(message));
            }
            self.with_variants(&[variant])?.check()?;
        }

        if self.variant.len() > 1 {
            self.with_variants(&Vec::from_iter(&self.variant))?
                .check()?;
        }
        Ok(())
    }
}

/// `settings` with the values that `changes` has, also in nested tables.
fn overlay<T>(settings: &T, changes: &toml::Table) -> Result<T, String>
where
    T: Serialize + serde::de::DeserializeOwned,
{
    let mut table = toml::Table::try_from(settings).map_err(|error| error.to_string())?;
    merge(&mut table, changes);
    table
        .try_into()
        .map_err(|error: toml::de::Error| error.message().to_owned())
}

fn merge(table: &mut toml::Table, changes: &toml::Table) {
    for (key, change) in changes {
        match (table.get_mut(key), change) {
            (Some(toml::Value::Table(inner)), toml::Value::Table(change)) => merge(inner, change),
            _ => drop(table.insert(key.clone(), change.clone())),
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::{Scenario, Span};

    const TEXT: &str = r#"
        cluster = { duration_s = 5, knobs = { snapshot_entries = 40, sessions_max = 3 } }
        step = [{ at_s = 1, chance = 0.8, do = { kind = "transfer" } }]

        [[variant]]
        name = "long"
        share = 0.5
        other_steps = 0.5
        cluster = { duration_s = 9, knobs = { sessions_max = 7 } }
        step = [{ at_s = 8, do = { kind = "transfer" } }]

        [[variant]]
        name = "longer"
        share = 0.5
        other_steps = 0.5
        cluster.duration_s = 12
    "#;

    #[test]
    fn variants_replace_only_their_keys_and_thin_out_only_the_scenarios_steps() {
        let scenario = Scenario::parse(TEXT).unwrap();
        let both = scenario.with_variants(&Vec::from_iter(&scenario.variant));
        let both = both.unwrap();

        assert_eq!(both.cluster.duration_s, Span::one(12.0));
        assert_eq!(both.cluster.knobs["snapshot_entries"], Span::one(40.0));
        assert_eq!(both.cluster.knobs["sessions_max"], Span::one(7.0));
        let chances = Vec::from_iter(both.step.iter().map(|step| step.chance));
        assert_eq!(chances, [0.2, 1.0]);
        assert!(both.variant.is_empty());
    }

    #[test]
    fn a_mistake_in_a_variant_is_found_when_the_file_is_read() {
        for (wrong, wanted) in [
            (
                "cluster.duration = 12",
                "variant longer: unknown field `duration`",
            ),
            ("workload.generated.keys = 2", "generated.keys is a share"),
        ] {
            let text = TEXT.replace("cluster.duration_s = 12", wrong);
            let error = Scenario::parse(&text).unwrap_err().to_string();
            assert!(error.contains(wanted), "{error}");
        }
    }
}
