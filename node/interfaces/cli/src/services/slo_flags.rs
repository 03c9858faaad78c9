//! The flags for the class, the feature, the objective and the ramp of a service.

use crate::Error;
use crate::args::on_off;
use clap::Args;
use service::Spec;
use service::class::Class;
use service::policy::Feature;
use service::slo::{Objective, Slo};
use service::units::time_ms;

const HEADING: &str = "SLO, traffic ramp and degradation";

#[derive(Clone, Debug, Default, Args)]
pub struct SloFlags {
    /// Service level objective (SLO): percentage of requests that must succeed, such as 99.9
    #[arg(long, value_name = "PERCENT", help_heading = HEADING)]
    pub slo: Option<Objective>,
    /// Time window of the SLO [default: 30d]
    #[arg(long, value_name = "TIME", value_parser = time_ms, help_heading = HEADING)]
    pub slo_window: Option<u64>,
    /// Count slower requests as failures; 0s for no limit
    #[arg(long, value_name = "TIME", value_parser = time_ms, help_heading = HEADING)]
    pub slo_latency: Option<u64>,
    /// Remove the SLO
    #[arg(long, conflicts_with = "slo", help_heading = HEADING)]
    pub no_slo: bool,
    /// Shift traffic to a new version in checked steps (10, 25, 50, 75, 100%): on or off (default)
    #[arg(long, value_name = "on|off", value_parser = on_off(), help_heading = HEADING)]
    #[arg(hide_possible_values = true)]
    pub ramp: Option<bool>,
    /// Priority class for degradation levels: critical, normal (default) or low
    #[arg(long, value_name = "CLASS", value_parser = class, help_heading = HEADING)]
    pub class: Option<Class>,
    /// Reject all requests while this feature is disabled
    #[arg(long, value_name = "[CATEGORY/]NAME", help_heading = HEADING)]
    pub feature: Option<Feature>,
    /// Remove the feature from the service
    #[arg(long, conflicts_with = "feature", help_heading = HEADING)]
    pub no_feature: bool,
}

fn class(text: &str) -> Result<Class, &'static str> {
    serde_json::from_value(text.into()).map_err(|_| "use critical, normal or low")
}

impl SloFlags {
    /// Applies the flags to `spec`. Fields without a flag stay unchanged.
    pub(crate) fn apply(&self, spec: &mut Spec) -> Result<(), Error> {
        spec.class = self.class.unwrap_or(spec.class);
        let feature = self.feature.clone().or(spec.feature.take());
        spec.feature = feature.filter(|_| !self.no_feature);
        if let Some(is_on) = self.ramp {
            spec.update.ramp = is_on.then(|| spec.update.ramp.take().unwrap_or_default());
        }
        spec.slo = spec.slo.or(self.slo.map(Slo::new)).filter(|_| !self.no_slo);
        if let Some(slo) = &mut spec.slo {
            slo.objective_percent = self.slo.unwrap_or(slo.objective_percent);
            slo.window_ms = self.slo_window.unwrap_or(slo.window_ms);
            if let Some(ms) = self.slo_latency {
                slo.latency_ms = Some(ms).filter(|ms| *ms > 0);
            }
        } else if self.slo_window.or(self.slo_latency).is_some() {
            let message = "the service has no SLO to configure";
            return Err(Error::usage(message, "add --slo, such as --slo 99.9"));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::{Command, FromArgMatches};
    use serde_json::json;

    fn apply(line: &str, spec: &mut Spec) -> Result<(), Error> {
        let command = SloFlags::augment_args(Command::new("test").no_binary_name(true));
        let matches = command.try_get_matches_from(line.split(' ')).unwrap();
        SloFlags::from_arg_matches(&matches).unwrap().apply(spec)
    }

    #[test]
    fn flags_change_only_their_fields() {
        let mut spec = Spec::new("web", &["a"]);
        assert!(apply("--slo-window 7d", &mut spec).is_err());
        apply(
            "--slo 99 --slo-latency 250ms --ramp on --class low",
            &mut spec,
        )
        .unwrap();
        apply("--slo 99.5 --slo-window 1h --feature a/b", &mut spec).unwrap();
        let slo = json!({ "objective_percent": 99.5, "window_ms": 3_600_000, "latency_ms": 250 });
        assert_eq!((json!(spec.slo), spec.class), (slo, Class::Low));
        assert!(spec.update.ramp.is_some() && spec.feature.is_some());
        apply("--no-slo --no-feature --ramp off --class normal", &mut spec).unwrap();
        assert_eq!(spec, Spec::new("web", &["a"]));
    }
}
