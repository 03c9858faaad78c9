//! The one fact that a replica reads from the file system on its blocks.
//!
//! The offsets are those of "ext4 Data Structures and Algorithms", section "Super Block", in the
//! documentation of Linux.

const MAGIC_OFFSET: usize = 1_024 + 0x38;
const STATE_OFFSET: usize = 1_024 + 0x3A;
const MAGIC: u16 = 0xEF53;
/// The kernel sets this bit when it finds corruption, and only a successful `e2fsck` clears it.
const STATE_HAS_ERRORS: u16 = 2;

/// Whether the first block of a volume records errors, or is no superblock of ext4. Zeros, or an
/// empty slice, are no error: the volume is new, or is being restored.
pub fn has_errors(first_block: &[u8]) -> bool {
    if first_block.iter().all(|byte| *byte == 0) {
        return false;
    }

    let field = |offset: usize| {
        let bytes = first_block.get(offset..)?.first_chunk()?;
        Some(u16::from_le_bytes(*bytes))
    };
    field(MAGIC_OFFSET) != Some(MAGIC)
        || field(STATE_OFFSET).is_none_or(|state| state & STATE_HAS_ERRORS != 0)
}

/// Makes a block look like a superblock without errors, for a file system that stands in for ext4.
pub fn mark_clean(first_block: &mut [u8]) {
    first_block[MAGIC_OFFSET..][..2].copy_from_slice(&MAGIC.to_le_bytes());
    first_block[STATE_OFFSET..][..2].fill(0);
}

#[test]
fn the_error_flag_and_garbage_are_errors_but_zeros_are_not() {
    let mut block = [0; crate::BLOCK_BYTES];
    assert!(!has_errors(&block) && !has_errors(&[]));

    block.fill(0xA5);
    assert!(has_errors(&block));
    mark_clean(&mut block);
    assert!(!has_errors(&block));
    block[1_082] = 3;
    assert!(has_errors(&block));
}
