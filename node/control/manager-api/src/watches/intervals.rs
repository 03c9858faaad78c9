//! An interval tree of key ranges: an AVL tree by their starts, in which each node knows the
//! highest end below it. Clients choose the keys, so its balance must not depend on luck.

use bytes::Bytes;
use std::cmp::Ordering;

/// The exclusive end of a range.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum End {
    Before(Bytes),
    Open,
}

impl End {
    fn is_after(&self, key: &[u8]) -> bool {
        match self {
            End::Before(end) => key < &end[..],
            End::Open => true,
        }
    }
}

/// Ranges, each with a unique id.
#[derive(Default)]
pub(super) struct Intervals<Id>(Tree<Id>);

type Tree<Id> = Option<Box<Node<Id>>>;

struct Node<Id> {
    start: Bytes,
    id: Id,
    end: End,
    end_max: End,
    height: u8,
    /// Left and right.
    children: [Tree<Id>; 2],
}

impl<Id: Copy + Ord> Intervals<Id> {
    /// An empty `range_end` means the single key `start`, a zero byte no end.
    pub(super) fn insert(&mut self, start: Bytes, range_end: Bytes, id: Id) {
        let end = match range_end[..] {
            [] => End::Before([&start[..], &[0]].concat().into()),
            [0] => End::Open,
            _ => End::Before(range_end),
        };
        let node = Node {
            start,
            id,
            end_max: end.clone(),
            end,
            height: 1,
            children: [None, None],
        };
        insert(&mut self.0, Box::new(node));
    }

    pub(super) fn remove(&mut self, start: &Bytes, id: Id) {
        remove(&mut self.0, start, id);
    }

    /// Calls `found` once for each range that contains some of the sorted `keys`, with these.
    pub(super) fn find<T>(&self, keys: &[(&[u8], T)], mut found: impl FnMut(Id, &[(&[u8], T)])) {
        find(&self.0, keys, &mut found);
    }
}

fn find<Id: Copy, T>(
    tree: &Tree<Id>,
    keys: &[(&[u8], T)],
    found: &mut impl FnMut(Id, &[(&[u8], T)]),
) {
    let Some(node) = tree else { return };
    let keys = &keys[..keys.partition_point(|(key, _)| node.end_max.is_after(key))];
    if keys.is_empty() {
        return;
    }
    find(&node.children[0], keys, found);
    let keys = &keys[keys.partition_point(|(key, _)| *key < &node.start[..])..];
    let inside = keys.partition_point(|(key, _)| node.end.is_after(key));
    if inside > 0 {
        found(node.id, &keys[..inside]);
    }
    find(&node.children[1], keys, found);
}

fn insert<Id: Copy + Ord>(tree: &mut Tree<Id>, new: Box<Node<Id>>) {
    let Some(node) = tree else {
        *tree = Some(new);
        return;
    };
    let side = usize::from((&new.start, new.id) > (&node.start, node.id));
    insert(&mut node.children[side], new);
    node.balance();
}

fn remove<Id: Copy + Ord>(tree: &mut Tree<Id>, start: &Bytes, id: Id) {
    let Some(node) = tree else { return };
    match (start, id).cmp(&(&node.start, node.id)) {
        Ordering::Less => remove(&mut node.children[0], start, id),
        Ordering::Greater => remove(&mut node.children[1], start, id),
        Ordering::Equal => {
            let Some(next) = pop_first(&mut node.children[1]) else {
                *tree = node.children[0].take();
                return;
            };
            (node.start, node.id, node.end) = (next.start, next.id, next.end);
        }
    }
    node.balance();
}

fn pop_first<Id>(tree: &mut Tree<Id>) -> Option<Node<Id>> {
    let node = tree.as_mut()?;
    if let Some(first) = pop_first(&mut node.children[0]) {
        node.balance();
        return Some(first);
    }
    let right = node.children[1].take();
    std::mem::replace(tree, right).map(|first| *first)
}

impl<Id> Node<Id> {
    fn height_of(&self, side: usize) -> u8 {
        self.children[side].as_ref().map_or(0, |child| child.height)
    }

    /// Restores the invariants after the height of one child has changed by at most one.
    fn balance(&mut self) {
        let high = usize::from(self.height_of(1) > self.height_of(0));
        if self.height_of(high) <= self.height_of(1 - high) + 1 {
            return self.update();
        }
        let child = self.children[high].as_mut().expect("it has a height");
        if child.height_of(1 - high) > child.height_of(high) {
            child.lift(1 - high);
        }
        self.lift(high);
    }

    /// A rotation: the child on `side` takes the place of this node.
    fn lift(&mut self, side: usize) {
        let mut other = self.children[side]
            .take()
            .expect("the higher side has a node");
        self.children[side] = other.children[1 - side].take();
        self.update();
        std::mem::swap(self, &mut other);
        self.children[1 - side] = Some(other);
        self.update();
    }

    fn update(&mut self) {
        self.height = 1 + self.height_of(0).max(self.height_of(1));
        let ends = self.children.iter().flatten().map(|child| &child.end_max);
        self.end_max = ends.fold(&self.end, Ord::max).clone();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ascending_keys_leave_the_tree_balanced() {
        let mut tree = Intervals::default();
        let key = |id: u16| Bytes::from(id.to_be_bytes().to_vec());
        (0..1_023).for_each(|id| tree.insert(key(id), Bytes::new(), id));
        assert_eq!(tree.0.as_ref().unwrap().height, 10);
        let others = (0..1_023).filter(|id: &u16| !(id + 1).is_power_of_two());
        others.for_each(|id| tree.remove(&key(id), id));
        assert_eq!(tree.0.unwrap().height, 4);
    }
}
