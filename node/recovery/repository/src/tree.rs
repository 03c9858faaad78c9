//! The trees of a snapshot. restic sees directories and files:
//!
//! ```text
//! /BRANCH/LEAF/SEGMENT
//! ```
//!
//! Each file is a segment of the volume. The shape does not follow the volume's own directories, so
//! no tree is large, whatever a task creates. Where a leaf or a branch ends depends only on the key
//! of a segment, so a new or deleted segment changes one leaf, one branch and the root. This is the
//! idea of Noms's "prolly trees".
//!
//! Each node has a field `seaworthy`, which restic ignores, with its key and fingerprints.

use crate::Id;
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;
use serde::{Deserialize, Serialize};
use worker_protocol::segments::{Key, LISTING_LEN_MIN, Segment, UNSTABLE};
use xxhash_rust::xxh3::Xxh3;

/// The average and the highest number of segments in a leaf.
const LEAF_LEN: u64 = 16;
const LEAF_LEN_MAX: usize = 64;
/// The same for the leaves in a branch.
const BRANCH_LEN: u64 = 256;
const BRANCH_LEN_MAX: usize = 1 << 10;
/// Enough for 250 million files, or 500 TB.
pub(crate) const ROOT_LEN_MAX: usize = 64 << 10;

// Each listing must complete a leaf.
const _: () = assert!(LEAF_LEN_MAX <= LISTING_LEN_MIN);

/// In the notation of Go's `os.FileMode`.
const FILE_MODE: u32 = 0o600;
const DIR_MODE: u32 = 1 << 31 | 0o700;
/// Real times would make equal trees differ.
const TIME: &str = "1970-01-01T00:00:00Z";

/// A segment, or a tree of them.
#[derive(Clone)]
pub(crate) struct Node {
    /// Of a tree: the key of its last segment.
    pub(crate) key: Key,
    /// Of a leaf: see [`leaf_fingerprint`]. A branch has none.
    pub(crate) fingerprint: u64,
    /// The length of its data.
    pub(crate) bytes: u64,
    /// None for a segment.
    pub(crate) subtree: Option<Id>,
    pub(crate) chunks: Vec<StoredChunk>,
}

#[derive(Clone, Copy)]
pub(crate) struct StoredChunk {
    pub(crate) blob: Id,
    pub(crate) fingerprint: u64,
    pub(crate) bytes: u32,
}

/// How the nodes of a tree are named. Both sort in the order of the volume.
#[derive(Clone, Copy)]
pub(crate) enum Names {
    Positions,
    /// An image has gaps, so whoever reassembles it needs the number of each extent.
    ExtentNumbers,
}

#[derive(Serialize, Deserialize)]
struct TreeJson {
    nodes: Vec<NodeJson>,
}

#[derive(Serialize, Deserialize)]
struct NodeJson {
    name: String,
    #[serde(rename = "type", skip_deserializing)]
    kind: &'static str,
    #[serde(skip_deserializing)]
    mode: u32,
    #[serde(skip_deserializing)]
    mtime: &'static str,
    #[serde(skip_deserializing)]
    atime: &'static str,
    size: u64,
    content: Option<Vec<Id>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    subtree: Option<Id>,
    seaworthy: Extension,
}

#[derive(Serialize, Deserialize)]
struct Extension {
    /// Base64.
    path: String,
    number: u64,
    fingerprint: u64,
    /// The fingerprints of the chunks, 16 hex digits each.
    chunks: String,
    lengths: Vec<u32>,
}

impl Node {
    /// Refers to the tree `id`, which has `children`.
    pub(crate) fn of_tree(id: Id, children: &[Node], fingerprint: u64) -> Self {
        Node {
            key: children.last().expect("only a root is empty").key.clone(),
            fingerprint,
            bytes: children.iter().map(|child| child.bytes).sum(),
            subtree: Some(id),
            chunks: Vec::new(),
        }
    }

    fn to_json(&self, name: u64) -> NodeJson {
        let fingerprints = (self.chunks.iter()).flat_map(|chunk| chunk.fingerprint.to_be_bytes());
        let is_file = self.subtree.is_none();
        NodeJson {
            name: format!("{name:010}"),
            kind: if is_file { "file" } else { "dir" },
            mode: if is_file { FILE_MODE } else { DIR_MODE },
            mtime: TIME,
            atime: TIME,
            size: self.bytes,
            content: is_file.then(|| self.chunks.iter().map(|chunk| chunk.blob).collect()),
            subtree: self.subtree,
            seaworthy: Extension {
                path: STANDARD_NO_PAD.encode(&self.key.path),
                number: self.key.number,
                fingerprint: self.fingerprint,
                chunks: base16ct::lower::encode_string(&Vec::from_iter(fingerprints)),
                lengths: self.chunks.iter().map(|chunk| chunk.bytes).collect(),
            },
        }
    }

    fn from_json(json: NodeJson) -> Option<Self> {
        let extension = json.seaworthy;
        let blobs = json.content.unwrap_or_default();
        let fingerprints = base16ct::lower::decode_vec(&extension.chunks).ok()?;
        let (fingerprints, _) = fingerprints.as_chunks();
        if fingerprints.len() != blobs.len() || extension.lengths.len() != blobs.len() {
            return None;
        }

        let chunks = (0..blobs.len()).map(|at| StoredChunk {
            blob: blobs[at],
            fingerprint: u64::from_be_bytes(fingerprints[at]),
            bytes: extension.lengths[at],
        });
        Some(Node {
            key: Key {
                path: STANDARD_NO_PAD.decode(&extension.path).ok()?.into(),
                number: extension.number,
            },
            fingerprint: extension.fingerprint,
            bytes: json.size,
            subtree: json.subtree,
            chunks: chunks.collect(),
        })
    }
}

pub(crate) fn encode(nodes: &[Node], names: Names) -> Vec<u8> {
    let nodes = (0..).zip(nodes).map(|(position, node)| match names {
        Names::Positions => node.to_json(position),
        Names::ExtentNumbers => node.to_json(node.key.number),
    });
    let tree = TreeJson {
        nodes: nodes.collect(),
    };

    let mut blob = serde_json::to_vec(&tree).expect("a tree is plain data");
    blob.push(b'\n');
    blob
}

/// None if this is not a tree of ours.
pub(crate) fn decode(blob: &[u8]) -> Option<Vec<Node>> {
    let tree: TreeJson = serde_json::from_slice(blob).ok()?;
    tree.nodes.into_iter().map(Node::from_json).collect()
}

/// The number of segments in the first leaf. None if it does not end within `segments`.
pub(crate) fn leaf_len(segments: &[Segment], seed: u64) -> Option<usize> {
    (1..=segments.len()).find(|len| {
        *len == LEAF_LEN_MAX || key_hash(&segments[len - 1].key, seed).is_multiple_of(LEAF_LEN)
    })
}

pub(crate) fn is_branch_complete(leaves: &[Node], seed: u64) -> bool {
    let is_boundary = |leaf: &Node| key_hash(&leaf.key, seed).is_multiple_of(LEAF_LEN * BRANCH_LEN);
    leaves.len() == BRANCH_LEN_MAX || leaves.last().is_some_and(is_boundary)
}

/// A hash of the keys and fingerprints of the segments. An unchanged leaf need not be downloaded.
pub(crate) fn leaf_fingerprint(segments: &[Segment]) -> u64 {
    let mut hash = Xxh3::new();
    for segment in segments {
        if segment.fingerprint == UNSTABLE {
            return UNSTABLE;
        }
        hash.update(&key_hash(&segment.key, 0).to_le_bytes());
        hash.update(&segment.fingerprint.to_le_bytes());
    }
    hash.digest()
}

fn key_hash(key: &Key, seed: u64) -> u64 {
    let mut hash = Xxh3::with_seed(seed);
    hash.update(&key.number.to_le_bytes());
    hash.update(&key.path);
    hash.digest()
}
