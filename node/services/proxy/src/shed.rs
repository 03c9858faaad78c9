//! Load shedding: less important calls may use only a part of each limit. Pure.
//!
//! With a threshold of 80, the class `low` may use 80 percent of a limit and never waits, `normal`
//! 90 percent, and `critical` all of it.

use service::class::Class;
use service::spec::Traffic;

/// The part of `limit` that calls of a class may use. It is zero only if the limit is.
pub fn part(limit: u32, class: Class, threshold_percent: u32) -> u32 {
    let threshold = u64::from(threshold_percent.clamp(1, 100));
    let percent = match class {
        Class::Low => threshold,
        Class::Normal => threshold.midpoint(100),
        Class::Critical => 100,
    };
    (u64::from(limit) * percent).div_ceil(100) as u32
}

/// Whether a call is shed while `load` others are inside or wait. Without a limit for connections,
/// none is. Critical calls are never shed: only a full queue refuses them.
pub fn is_shed(class: Class, load: u32, limits: &Traffic) -> bool {
    let open_max = limits.connections_max;
    let limit = match class {
        Class::Low => open_max,
        Class::Normal => open_max.saturating_add(limits.waiting_max),
        Class::Critical => return false,
    };
    let shed = limits.shed.filter(|_| open_max > 0);
    shed.is_some_and(|shed| load >= part(limit, class, shed.threshold_percent))
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn traffic(threshold_percent: u32, limits: (u32, u32)) -> Traffic {
        Traffic {
            connections_max: limits.0,
            waiting_max: limits.1,
            shed: Some(service::spec::Shed { threshold_percent }),
            ..Traffic::default()
        }
    }

    /// For each load, the classes that are shed.
    fn script(limits: (u32, u32), loads: &[u32]) -> String {
        let line = |load: &u32| {
            let classes = [Class::Low, Class::Normal, Class::Critical].into_iter();
            let shed = classes.filter(|class| is_shed(*class, *load, &traffic(80, limits)));
            format!("{load} {:?}\n", shed.collect::<Vec<_>>())
        };
        loads.iter().map(line).collect()
    }

    /// N-F14, N-F15, N-S4.
    #[test]
    fn low_is_shed_at_80_percent_and_normal_later() {
        let expected = "\
79 []
80 [Low]
89 [Low]
90 [Low, Normal]
100 [Low, Normal]
";
        assert_eq!(script((100, 0), &[79, 80, 89, 90, 100]), expected);
        let with_queue = "\
79 []
80 [Low]
539 [Low]
540 [Low, Normal]
";
        assert_eq!(script((100, 500), &[79, 80, 539, 540]), with_queue);
        assert_eq!(script((0, 500), &[9_999]), "9999 []\n");
    }

    proptest! {
        /// A class is shed only with all lower ones, and an idle service sheds nothing.
        #[test]
        fn lower_classes_are_shed_first(
            threshold in 1u32..=100,
            load in 0u32..300,
            limits in prop_oneof![(0u32..100, 0u32..100), any::<(u32, u32)>()],
        ) {
            let [low, normal, critical] = [Class::Low, Class::Normal, Class::Critical]
                .map(|class| is_shed(class, load, &traffic(threshold, limits)));
            prop_assert!(!critical && (low || !normal));
            prop_assert!(load > 0 || !low);
            prop_assert!(low || limits.0 == 0 || load < limits.0, "a low call would wait");
        }
    }
}
