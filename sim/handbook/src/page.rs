//! A scenario with its measurement: everything that its two pages show.

use crate::markdown::NO_TIME;
use crate::measurement::{Figures, Measurement, Measurements, figures_key};
use anyhow::{Context, Result, ensure};
use scenarios::{Expectation, Scenario};

/// Where the pages are read. Each edition links only to files that it has.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edition {
    /// In git: the advice pages, and the file of measurements.
    Repository,
    /// In the book and the packages: the advice pages, and the evidence pages.
    Published,
}

/// The measurement has figures for exactly the expectations of the scenario.
#[derive(Clone, Debug, PartialEq)]
pub struct Page {
    pub(crate) scenario: Scenario,
    pub(crate) measurement: Measurement,
}

impl Page {
    /// Fails if `measurement` lacks something that `scenario` needs.
    pub fn new(scenario: &Scenario, mut measurement: Measurement) -> Result<Page> {
        let keys: Vec<String> = scenario.expect.iter().map(figures_key).collect();
        for key in &keys {
            let has_figures = measurement.figures.contains_key(key);
            ensure!(has_figures, "no figures for `{key}`");
        }
        measurement.figures.retain(|key, _| keys.contains(key));

        Ok(Page {
            scenario: scenario.clone(),
            measurement,
        })
    }

    /// The page with the stored measurement of `scenario`. Fails if it must be measured.
    pub fn stored(scenario: &Scenario, measurements: &Measurements) -> Result<Page> {
        let measurement = measurements.get(&scenario.name).context("not measured")?;
        Page::new(scenario, measurement.clone())
    }

    /// The expectations with their figures, in the order of the scenario file.
    pub(crate) fn rows(&self) -> impl Iterator<Item = (&Expectation, &Figures)> {
        let figures = |expectation| &self.measurement.figures[&figures_key(expectation)];
        let expectations = self.scenario.expect.iter();
        expectations.map(move |expectation| (expectation, figures(expectation)))
    }
}

/// Whether a row is a time that has passed in some run. A wait that was over before its measurement
/// began says nothing about the outage.
pub(crate) fn is_time(expectation: &Expectation, figures: &Figures) -> bool {
    expectation.unit == "ms" && figures.worst != NO_TIME
}
