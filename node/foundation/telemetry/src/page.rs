//! A page that is built for one scrape, from values that are counted elsewhere.
//!
//! It uses the exporter's formatter without its recorder, which takes neither fractions of a
//! counter nor finished buckets, and never forgets a series.

use crate::table::{Family, Kind};
use metrics::{Key, Label};
use metrics_exporter_prometheus::LabelSet;
use metrics_exporter_prometheus::formatting::{
    write_help_line, write_metric_line, write_type_line,
};
use std::collections::BTreeMap;
use std::fmt::Display;

/// Defines a constant for each metric, and `TABLE` with all of them.
macro_rules! table {
    ($($(#[doc = $help:literal])+ $row:ident: $kind:ident $(($bounds:expr))? $name:literal;)*) => {
        use $crate::table::{Family, Kind, family};
        $(
            $(#[doc = $help])+
            pub const $row: &Family = &family($name, Kind::$kind $(($bounds))?, concat!($($help),+));
        )*
        pub const TABLE: &[&Family] = &[$($row),*];
    };
}
pub(crate) use table;

/// Names and values of the labels of a series.
type Labels<'a> = &'a [(&'static str, &'a dyn Display)];

/// The text of each metric, by name. Series stay in the order in which they were set.
pub struct Page(BTreeMap<&'static str, String>);

impl Page {
    /// Describes each metric of `table`, also those that get no series.
    pub fn new(table: &[&Family]) -> Page {
        let head = |family: &&Family| {
            let kind = match family.kind {
                Kind::Counter => "counter",
                Kind::Gauge => "gauge",
                Kind::Histogram(_) => "histogram",
            };
            let mut text = String::new();
            write_help_line(&mut text, family.name, None, None, family.help.trim());
            write_type_line(&mut text, family.name, None, None, kind);
            (family.name, text)
        };
        Page(table.iter().map(head).collect())
    }

    pub fn set(&mut self, family: &Family, labels: Labels<'_>, value: impl Display) {
        self.write(family, None, labels, value);
    }

    /// `counts` has the samples of each bucket alone, and ends with those above the last bound.
    pub fn set_histogram(
        &mut self,
        family: &Family,
        labels: Labels<'_>,
        bounds: &[f64],
        counts: &[u64],
        sum: f64,
    ) {
        let mut total = 0_u64;
        let bounds = bounds.iter().map(f64::to_string).chain(["+Inf".to_owned()]);
        for (bound, count) in bounds.zip(counts) {
            total = total.saturating_add(*count);
            let labels = [labels, &[("le", &bound)]].concat();
            self.write(family, Some("bucket"), &labels, total);
        }
        self.write(family, Some("sum"), labels, sum);
        self.write(family, Some("count"), labels, total);
    }

    pub fn render(self) -> String {
        self.0.into_values().collect()
    }

    fn write(
        &mut self,
        family: &Family,
        suffix: Option<&'static str>,
        labels: Labels<'_>,
        value: impl Display,
    ) {
        let labels = labels
            .iter()
            .map(|(name, value)| Label::new(*name, value.to_string()));
        let key = Key::from_parts(family.name, Vec::from_iter(labels));
        let labels = LabelSet::from_key_and_global(&key, &Default::default());
        let text = self
            .0
            .get_mut(family.name)
            .expect("the metric is in the table of this page");
        write_metric_line::<&str, _>(text, family.name, suffix, &labels, None, value, None);
    }
}
