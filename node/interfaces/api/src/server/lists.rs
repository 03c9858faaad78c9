//! Pages and filters of lists.
//!
//! A list is sorted by a key that never changes. The response names the last key of its page in
//! `continue`, and the next page begins after it. So an item that exists all the time is in exactly
//! one page, whatever is created or removed in between.

use crate::server::request::{ApiRequest, invalid};
use api_types::params::{CONTINUE, LIMIT};
use base::error::Error;
use std::collections::BTreeMap;

/// Maximum number of items in one response: a request must not keep a node busy, whatever the
/// cluster has.
const PAGE_LEN_MAX: u64 = 1_000;

/// The key by which a list is sorted.
pub(crate) trait SortKey: Ord + Sized {
    fn to_token(&self) -> String;
    fn from_token(token: &str) -> Option<Self>;
}

/// A name.
impl SortKey for String {
    fn to_token(&self) -> String {
        self.clone()
    }

    fn from_token(token: &str) -> Option<Self> {
        Some(token.to_owned())
    }
}

/// Ids, the most significant first.
impl<const N: usize> SortKey for [u64; N] {
    fn to_token(&self) -> String {
        let parts: Vec<String> = self.iter().map(u64::to_string).collect();
        parts.join("-")
    }

    fn from_token(token: &str) -> Option<Self> {
        let parts: Option<Vec<u64>> = token.split('-').map(|part| part.parse().ok()).collect();
        parts?.try_into().ok()
    }
}

/// The requested page of `items`, which are sorted, and the value of `continue` if there are more.
pub(crate) fn page<K: SortKey, T>(
    call: &ApiRequest,
    items: impl Iterator<Item = (K, T)>,
) -> Result<(Vec<T>, Option<String>), Error> {
    let after = call.get(&CONTINUE).map(|token| {
        let wrong = || {
            invalid(format!(
                "`continue` is not from a response of this list: `{token}`"
            ))
        };
        K::from_token(&token).ok_or_else(wrong)
    });
    let limit = call.get(&LIMIT).map_or(PAGE_LEN_MAX, |limit| limit.get());
    Ok(cut(items, after.transpose()?, limit))
}

fn cut<K: SortKey, T>(
    items: impl Iterator<Item = (K, T)>,
    after: Option<K>,
    limit: u64,
) -> (Vec<T>, Option<String>) {
    let is_before = |key: &K| after.as_ref().is_some_and(|after| key <= after);
    let mut rest = items.skip_while(|(key, _)| is_before(key));
    let limit = usize::try_from(limit.min(PAGE_LEN_MAX)).unwrap_or(usize::MAX);
    let (mut found, mut last) = (Vec::new(), None);
    for (key, item) in rest.by_ref().take(limit) {
        found.push(item);
        last = Some(key);
    }
    let next = rest.next().and(last);
    (found, next.map(|key| key.to_token()))
}

/// Whether `labels` has `wanted`: a key, or `key=value`.
pub(crate) fn has_label(labels: &BTreeMap<String, String>, wanted: &str) -> bool {
    match wanted.split_once('=') {
        Some((key, value)) => labels.get(key).is_some_and(|given| given == value),
        None => labels.contains_key(wanted),
    }
}

/// Whether `wanted` is the name or the id of an object.
pub(crate) fn is_called(wanted: &str, id: u64, name: &str) -> bool {
    wanted == name || wanted == id.to_string()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_cover_a_list_that_changes() {
        let list = |ids: &[u64]| ids.iter().map(|&id| ([id], id)).collect::<Vec<_>>();
        let (first, next) = cut(list(&[1, 3, 5, 7]).into_iter(), None, 2);
        assert_eq!((first, next.as_deref()), (vec![1, 3], Some("3")));
        let after = <[u64; 1]>::from_token("3");
        let (second, next) = cut(list(&[1, 2, 5, 7, 9]).into_iter(), after, 3);
        assert_eq!((second, next), (vec![5, 7, 9], None));
        let many: Vec<u64> = (0..=PAGE_LEN_MAX).collect();
        let (longest, next) = cut(list(&many).into_iter(), None, u64::MAX);
        assert_eq!((longest.len(), next.as_deref()), (1_000, Some("999")));
    }

    #[test]
    fn tokens_are_parsed_back() {
        assert_eq!(
            <[u64; 3]>::from_token(&[3, 1, 7].to_token()),
            Some([3, 1, 7])
        );
        for wrong in ["", "3-1", "3-1-7-2", "3-1-x"] {
            assert_eq!(<[u64; 3]>::from_token(wrong), None, "{wrong}");
        }
    }

    #[test]
    fn label_is_a_key_or_a_pair() {
        let labels = BTreeMap::from([("zone".to_owned(), "north".to_owned())]);
        assert!(has_label(&labels, "zone") && has_label(&labels, "zone=north"));
        assert!(!has_label(&labels, "zone=") && !has_label(&labels, "rack"));
    }
}
