//! The command line for calls: `service traffic`, `cluster degradation` and `feature`.

use clap::{ArgGroup, Args, Subcommand};
use service::policy::DegradationLevel;

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  seaworthy service traffic
  seaworthy service traffic web
  seaworthy service traffic stop web
  seaworthy service traffic resume web --gradual

If a service has the same name as a subcommand, put -- before its name.")]
pub struct Traffic {
    /// Name of the service [default: show the traffic between all services]
    pub name: Option<String>,
    #[command(subcommand)]
    pub verb: Option<TrafficVerb>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum TrafficVerb {
    /// Admit only a percentage of new requests to a service, and reject the rest
    Set {
        /// Name of the service
        name: String,
        /// Percentage to admit, from 0 to 100
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(..=100))]
        percent: u32,
    },
    /// Reject all new requests to a service; its tasks and open connections are not affected
    Stop {
        /// Name of the service
        name: String,
    },
    /// Admit all requests to a service again
    Resume {
        /// Name of the service
        name: String,
        /// Resume in checked steps: 10, 25, 50, 75 and 100 percent, or those in the service's
        /// update.ramp
        #[arg(long)]
        gradual: bool,
    },
    /// Reset open circuit breakers to half-open, and readmit ejected outliers
    Reset(crate::traffic::reset::Reset),
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Requests admitted at each level, by service class (service update NAME --class CLASS):
             critical  normal  low
  normal     all       all     all
  partial    all       all     none
  severe     all       half    none
  emergency  all       none    none")]
pub struct Degradation {
    #[command(subcommand)]
    pub verb: Option<DegradationVerb>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum DegradationVerb {
    /// Set the degradation level
    Set {
        /// New level: normal, partial, severe or emergency
        level: DegradationLevel,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Feature {
    /// List the features that services use, and those that are disabled
    #[command(visible_alias = "list")]
    Ls,
    /// Enable a feature or a category; a feature stays disabled while its category is disabled
    Enable(Switch),
    /// Disable a feature or a category, so that its services and routes reject requests
    #[command(after_help = "\
Examples:
  seaworthy feature disable search
  seaworthy feature disable --category non-critical")]
    Disable(Switch),
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("switch").args(["name", "category"]).required(true))]
pub struct Switch {
    /// Name of the feature
    pub name: Option<String>,
    /// Apply to all features in this category
    #[arg(long, value_name = "NAME")]
    pub category: Option<String>,
}
