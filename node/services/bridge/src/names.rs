//! Which name has which address. Pure.
//!
//! A name gets its address with the first query. Programs such as nginx resolve a name only once,
//! so it keeps the address: across restarts of the proxy, and when its service is created again.

use crate::subnet::NAMES_MAX;

/// Full names, such as `shop-db` and `2.shop-db`, by the number of their address.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Names(Vec<String>);

impl Names {
    pub(crate) fn parse(text: &str) -> Self {
        Names(
            text.lines()
                .take(NAMES_MAX as usize)
                .map(str::to_owned)
                .collect(),
        )
    }

    pub(crate) fn text(&self) -> String {
        self.0.join("\n")
    }

    pub(crate) fn get(&self, number: usize) -> Option<&String> {
        self.0.get(number)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &String> {
        self.0.iter()
    }

    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.0.iter().position(|known| known == name)
    }

    /// Only when all numbers are taken, one is used again whose name `is_gone`. Slots get at most
    /// half of the numbers, so that one large service leaves some for the others.
    pub(crate) fn add(&mut self, name: String, is_gone: impl Fn(&str) -> bool) -> Option<usize> {
        let is_slot = |name: &str| name.contains('.');
        let slots = self.0.iter().filter(|known| is_slot(known)).count();
        let only_slots = is_slot(&name) && slots >= NAMES_MAX as usize / 2;
        if !only_slots && self.0.len() < NAMES_MAX as usize {
            self.0.push(name);
            return Some(self.0.len() - 1);
        }
        let number = self
            .0
            .iter()
            .position(|known| (!only_slots || is_slot(known)) && is_gone(known))?;
        self.0[number] = name;
        Some(number)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_keeps_its_number_until_it_is_gone_and_all_are_taken() {
        let mut names = Names::default();
        let slots = (0..NAMES_MAX).filter_map(|slot| names.add(format!("{slot}.web"), |_| false));
        assert!(slots.eq(0..1_000));
        let services = (0..1_000).filter_map(|number| names.add(format!("s{number}"), |_| true));
        assert!(services.eq(1_000..2_000));
        assert_eq!(names.add("db".to_owned(), |_| false), None);
        assert_eq!(names.add("db".to_owned(), |name| name == "s7"), Some(1_007));
        assert_eq!(Names::parse(&names.text()), names);
    }
}
