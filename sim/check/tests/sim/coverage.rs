//! How `storm coverage` finds edges in a program and functions in sources.

use sim_tools::coverage::{NodeFile, calls, functions_in};
use sim_tools::edges::is_reached;

#[test]
fn an_edge_outside_the_map_does_not_count_as_unreached() {
    // The build that counts edges has 70 MB of code, nearly all of it behind the callback.
    assert_eq!(is_reached(100 << 20), Some(false));
    assert_eq!(is_reached(-(100 << 20)), Some(false));
    assert_eq!(is_reached(128 << 20), None);
    assert_eq!(is_reached(isize::MIN), None);
}

#[cfg(target_arch = "aarch64")]
#[test]
fn calls_are_found_by_their_target() {
    // `nop`, `bl 0x1000`, `bl 0x3000`, and `b 0x1000`, which is not a call.
    let words = [0xd503_201f_u32, 0x97ff_fbff, 0x9400_03fe, 0x17ff_fbfd];
    let code = words.map(u32::to_le_bytes).concat();
    assert_eq!(calls(&code, 0x2000, 0x1000).collect::<Vec<_>>(), [0x2008]);
    assert_eq!(calls(&code, 0x2000, 0x3000).collect::<Vec<_>>(), [0x200c]);
}

#[cfg(target_arch = "x86_64")]
#[test]
fn calls_are_found_by_their_target() {
    // A call of 0x1000 that ends at 0x2006, and one of the function behind it.
    let mut code = vec![0x90, 0xe8];
    code.extend((0x1000_i32 - 0x2006).to_le_bytes());
    code.push(0xe8);
    code.extend((0x1001_i32 - 0x200b).to_le_bytes());
    assert_eq!(calls(&code, 0x2000, 0x1000).collect::<Vec<_>>(), [0x2006]);
    assert_eq!(calls(&code, 0x2000, 0x1001).collect::<Vec<_>>(), [0x200b]);
}

#[test]
fn files_of_the_node_are_recognised() {
    let place = |file: &str| NodeFile::of(file).map(|file| (file.crate_name, file.path));
    let expected = (
        "wal".to_owned(),
        "node/replication/wal/src/tests/model.rs".to_owned(),
    );
    assert_eq!(
        place("/build/seaworthy/node/replication/wal/src/tests/model.rs"),
        Some(expected)
    );
    assert_eq!(place("/build/seaworthy/sim/src/run/mod.rs"), None);
    assert_eq!(place("/registry/tower-0.5.2/src/node/mod.rs"), None);
}

#[test]
fn functions_are_found_with_their_ends() {
    let text = "\
fn one() -> u8 {
    1
}

impl Two {
    pub(crate) async fn two(
        &self,
    ) {
        if self.fn_like() {
        }
        fn inner() {}
    }

    const fn three(&self) {}
}
";
    let found = functions_in(text);
    let expected = [
        (1, 3, "one"),
        (6, 12, "two"),
        (11, 11, "inner"),
        (14, 14, "three"),
    ];
    assert_eq!(found, expected);
}
