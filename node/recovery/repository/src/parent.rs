//! The snapshot on which a new one builds.
//!
//! A writer reuses only blobs of its parent. So it needs no index of data, and it never revives a
//! blob that a pruner has found unused.

use crate::blobs::Trees;
use crate::tree::Node;
use crate::{Error, Id};
use worker_protocol::segments::Key;

/// Looks up segments by their keys. It holds one branch and one leaf, so ascending keys are cheap.
/// A tree that is lost counts as empty, and its data is stored again.
#[derive(Default)]
pub(crate) struct Parent {
    root: LoadedTree,
    branch: LoadedTree,
    leaf: LoadedTree,
}

#[derive(Default)]
struct LoadedTree {
    id: Option<Id>,
    /// None if it is lost.
    nodes: Option<Vec<Node>>,
}

impl Parent {
    pub(crate) async fn open(trees: &mut Trees, root: Id) -> Result<Self, Error> {
        let mut parent = Parent::default();
        parent.root.load(trees, Some(root)).await?;
        Ok(parent)
    }

    /// The node that refers to the leaf in which `key` would be.
    pub(crate) async fn leaf(
        &mut self,
        trees: &mut Trees,
        key: &Key,
    ) -> Result<Option<&Node>, Error> {
        let branch = self.root.first_from(key).and_then(|node| node.subtree);
        self.branch.load(trees, branch).await?;
        Ok(self.branch.first_from(key))
    }

    pub(crate) async fn segment(
        &mut self,
        trees: &mut Trees,
        key: &Key,
    ) -> Result<Option<&Node>, Error> {
        let leaf = self.leaf(trees, key).await?.and_then(|node| node.subtree);
        self.leaf.load(trees, leaf).await?;
        Ok(self.leaf.first_from(key).filter(|node| node.key == *key))
    }

    /// Whether `id` is one of the trees that were just read.
    pub(crate) fn has_tree(&self, id: Id) -> bool {
        let loaded = [&self.root, &self.branch, &self.leaf];
        (loaded.iter()).any(|tree| tree.id == Some(id) && tree.nodes.is_some())
    }
}

impl LoadedTree {
    async fn load(&mut self, trees: &mut Trees, id: Option<Id>) -> Result<(), Error> {
        if self.id != id {
            self.nodes = match id {
                Some(id) => trees.read(id).await?,
                None => None,
            };
            self.id = id;
        }
        Ok(())
    }

    /// The first node whose key is not before `key`.
    fn first_from(&self, key: &Key) -> Option<&Node> {
        let nodes = self.nodes.as_ref()?;
        nodes.get(nodes.partition_point(|node| node.key < *key))
    }
}
