//! Writes a database file of bbolt, etcd's storage engine, from sorted records. Pure.
//!
//! The file is a sequence of pages: two meta pages, an empty freelist, and a B+tree for each
//! bucket. The meta pages come first, but point to the last page. So a streaming caller writes all
//! buckets twice, and takes the meta pages from the first run.
//!
//! Numbers are little-endian, as bbolt has them on amd64 and arm64.

use bytes::BufMut;

const PAGE_BYTES: usize = 4_096;
const HEADER_BYTES: usize = 16;
const ELEMENT_BYTES: usize = 16;
/// A leaf ends at this size, and continues in overflow pages until then. It is so large that one
/// branch page covers 16 GiB. bbolt splits a page when it changes it.
const LEAF_BYTES: usize = 256 << 10;
/// The meta pages and the freelist.
const HEAD_PAGES: u64 = 3;

const BRANCH_PAGE: u16 = 0x01;
const LEAF_PAGE: u16 = 0x02;
const META_PAGE: u16 = 0x04;
const FREELIST_PAGE: u16 = 0x10;
const BUCKET_ELEMENT: u32 = 0x01;
const MAGIC: u32 = 0xED0C_DAED;
const VERSION: u32 = 2;

/// Writes the buckets, in the order of their names.
pub(crate) struct Writer {
    /// The pages that the caller has not taken yet.
    output: Vec<u8>,
    next_page: u64,
    /// The records of the current leaf.
    records: Vec<(Vec<u8>, Vec<u8>)>,
    record_bytes: usize,
    /// The first key and the page of each leaf of the current bucket.
    leaves: Vec<(Vec<u8>, u64)>,
    /// The name and the root page of each finished bucket.
    buckets: Vec<(&'static str, u64)>,
}

impl Writer {
    pub(crate) fn new() -> Self {
        Writer {
            output: Vec::new(),
            next_page: HEAD_PAGES,
            records: Vec::new(),
            record_bytes: 0,
            leaves: Vec::new(),
            buckets: Vec::new(),
        }
    }

    /// Adds a record to the current bucket. Keys must ascend.
    pub(crate) fn put(&mut self, key: Vec<u8>, value: Vec<u8>) {
        if self.record_bytes >= LEAF_BYTES {
            self.end_leaf(0);
        }
        self.record_bytes += ELEMENT_BYTES + key.len() + value.len();
        self.records.push((key, value));
    }

    /// Gives the records since the last call this name. Names must ascend.
    pub(crate) fn end_bucket(&mut self, name: &'static str) {
        self.end_leaf(0);
        let leaves = std::mem::take(&mut self.leaves);
        let root = match leaves.as_slice() {
            [(_, only)] => *only,
            _ => self.write_branch(&leaves),
        };
        self.buckets.push((name, root));
    }

    pub(crate) fn take_pages(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.output)
    }

    /// Writes the last page. Returns the first pages of the file, and its length in bytes.
    pub(crate) fn finish(&mut self) -> (Vec<u8>, u64) {
        for (name, root) in std::mem::take(&mut self.buckets) {
            let sequence = 0;
            let bucket = [root, sequence].map(u64::to_le_bytes).concat();
            self.records.push((name.into(), bucket));
        }
        let root = self.end_leaf(BUCKET_ELEMENT);

        let mut head = Vec::new();
        for number in [0, 1] {
            put_page(&mut head, number, META_PAGE, 0, &self.meta(root, number));
        }
        put_page(&mut head, 2, FREELIST_PAGE, 0, &[]);
        (head, self.next_page * PAGE_BYTES as u64)
    }

    fn meta(&self, root: u64, transaction: u64) -> Vec<u8> {
        let flags = 0;
        let sequence = 0;
        let freelist = 2;
        let mut meta = [MAGIC, VERSION, PAGE_BYTES as u32, flags]
            .map(u32::to_le_bytes)
            .concat();
        for number in [root, sequence, freelist, self.next_page, transaction] {
            meta.put_u64_le(number);
        }
        let checksum = fnv1a(&meta);
        meta.put_u64_le(checksum);
        meta
    }

    fn end_leaf(&mut self, flags: u32) -> u64 {
        let records = std::mem::take(&mut self.records);
        self.record_bytes = 0;

        let mut body = Vec::new();
        let mut offset = records.len() * ELEMENT_BYTES;
        for (key, value) in &records {
            // An element has the distance from itself to its key.
            let distance = offset - body.len();
            body.put_u32_le(flags);
            for number in [distance, key.len(), value.len()] {
                body.put_u32_le(number as u32);
            }
            offset += key.len() + value.len();
        }
        for (key, value) in &records {
            body.extend_from_slice(key);
            body.extend_from_slice(value);
        }

        let page = self.write_page(LEAF_PAGE, records.len(), &body);
        let first_key = records.into_iter().next().unwrap_or_default().0;
        self.leaves.push((first_key, page));
        page
    }

    fn write_branch(&mut self, leaves: &[(Vec<u8>, u64)]) -> u64 {
        let mut body = Vec::new();
        let mut offset = leaves.len() * ELEMENT_BYTES;
        for (key, page) in leaves {
            body.put_u32_le((offset - body.len()) as u32);
            body.put_u32_le(key.len() as u32);
            body.put_u64_le(*page);
            offset += key.len();
        }
        for (key, _) in leaves {
            body.extend_from_slice(key);
        }
        self.write_page(BRANCH_PAGE, leaves.len(), &body)
    }

    fn write_page(&mut self, flags: u16, count: usize, body: &[u8]) -> u64 {
        let id = self.next_page;
        let count = u16::try_from(count).expect("the caller bounds the size of a bucket");
        self.next_page += put_page(&mut self.output, id, flags, count, body);
        id
    }

    /// Whether the current bucket has room for another leaf.
    pub(crate) fn has_room(&self) -> bool {
        self.leaves.len() + 2 < usize::from(u16::MAX)
    }
}

/// Returns the number of pages that it takes.
fn put_page(output: &mut Vec<u8>, id: u64, flags: u16, count: u16, body: &[u8]) -> u64 {
    let pages = (HEADER_BYTES + body.len()).div_ceil(PAGE_BYTES);
    let end = output.len() + pages * PAGE_BYTES;
    output.put_u64_le(id);
    output.put_u16_le(flags);
    output.put_u16_le(count);
    output.put_u32_le(pages as u32 - 1);
    output.extend_from_slice(body);
    output.resize(end, 0);
    pages as u64
}

fn fnv1a(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(*byte)).wrapping_mul(0x0100_0000_01b3)
    })
}
