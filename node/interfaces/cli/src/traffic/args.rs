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

For a service that has the name of a command, put -- before the name.")]
pub struct Traffic {
    /// The service; without it, the calls between all services
    pub name: Option<String>,
    #[command(subcommand)]
    pub verb: Option<TrafficVerb>,
}

#[derive(Clone, Debug, Subcommand)]
pub enum TrafficVerb {
    /// Let in only a share of the new calls to a service, and refuse the others
    Set {
        /// The service
        name: String,
        /// The share, from 0 to 100
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(..=100))]
        percent: u32,
    },
    /// Refuse all new calls to a service; its tasks and open connections stay
    Stop {
        /// The service
        name: String,
    },
    /// Let all calls to a service in again
    Resume {
        /// The service
        name: String,
        /// In checked steps: 10, 25, 50, 75 and 100 percent, or those of the service's update.ramp
        #[arg(long)]
        gradual: bool,
    },
    /// Make open circuit breakers half-open, and end the ejection of outliers
    Reset(crate::traffic::reset::Reset),
}

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Levels, and the calls that services of each class (service update NAME --class CLASS) get:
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
    /// Set the level
    Set {
        /// normal, partial, severe or emergency
        level: DegradationLevel,
    },
}

#[derive(Clone, Debug, Subcommand)]
pub enum Feature {
    /// List the features that services name, and those that are off
    #[command(visible_alias = "list")]
    Ls,
    /// Switch a feature or a category on; a feature stays off while its category is
    Enable(Switch),
    /// Switch a feature or a category off: its services and routes refuse calls
    #[command(after_help = "\
Examples:
  seaworthy feature disable search
  seaworthy feature disable --category non-critical")]
    Disable(Switch),
}

#[derive(Clone, Debug, Args)]
#[command(group = ArgGroup::new("switch").args(["name", "category"]).required(true))]
pub struct Switch {
    /// The feature
    pub name: Option<String>,
    /// All features of this category
    #[arg(long, value_name = "NAME")]
    pub category: Option<String>,
}
