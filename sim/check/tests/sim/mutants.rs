//! Mutants in source text: each is behind a switch, and a compiler error leads back to its mutant.

use sim_tools::mutants::plant::{
    Function, Mutant, SourcePosition, Span, insert, responsible_mutants,
};
use sim_tools::mutants::table::{self, Outcome};
use sim_tools::mutants::{draw, name_without_lines, past_bugs};
use std::collections::BTreeMap;
use std::path::Path;

const TEXT: &str = "\
fn before() {}

fn least(a: u8, b: u8) -> u8 {
    if a < b { a } else { b }
}

const fn fixed() -> u8 {
    1 + 1
}
";

fn span(from: (usize, usize), to: (usize, usize)) -> Span {
    let place = |(line, column)| SourcePosition { line, column };
    Span {
        start: place(from),
        end: place(to),
    }
}

fn mutant(function: Span, span: Span, replacement: &str) -> Mutant {
    Mutant {
        name: replacement.to_owned(),
        file: String::new(),
        function: Some(Function { span: function }),
        span,
        replacement: replacement.to_owned(),
        part: "keys".to_owned(),
    }
}

#[test]
fn each_mutant_has_its_own_copy_of_the_function() {
    let least = span((3, 1), (5, 2));
    let (less, answer) = (
        mutant(least, span((4, 10), (4, 11)), ">="),
        mutant(least, span((4, 5), (4, 30)), "0"),
    );
    let fixed = mutant(span((7, 1), (9, 2)), span((8, 7), (8, 8)), "-");
    let planted = insert(
        TEXT,
        &BTreeMap::from([(4, &less), (7, &answer), (8, &fixed)]),
    );
    assert_eq!(planted.left_out, [8]);
    let expected = "\
fn before() {}

fn least(a: u8, b: u8) -> u8 { match ::base::mutant::active(4) {
4 => { // mutant 4

    if a >= b { a } else { b }

}
7 => { // mutant 7

    0

}
_ => { // mutant 0

    if a < b { a } else { b }

}
} }

const fn fixed() -> u8 {
    1 + 1
}
";
    assert_eq!(planted.text, expected);
    assert_eq!(responsible_mutants(expected, 6), [4]);
    assert_eq!(responsible_mutants(expected, 11), [7]);
    assert_eq!(responsible_mutants(expected, 16), [4, 7]);
    assert_eq!(responsible_mutants(expected, 3), [4, 7]);
    assert!(responsible_mutants(expected, 1).is_empty());
}

#[test]
fn draw_alternates_between_parts_and_depends_only_on_the_seed() {
    let of = |part: &str, name: u32| Mutant {
        part: part.to_owned(),
        name: name.to_string(),
        ..mutant(span((1, 1), (1, 1)), span((1, 1), (1, 1)), "")
    };
    let all: Vec<Mutant> = (0..40)
        .map(|name| of(if name < 30 { "services" } else { "keys" }, name))
        .collect();
    let names = |seed| -> Vec<String> {
        let drawn = draw(all.clone(), 10, seed);
        assert_eq!(
            drawn.iter().filter(|mutant| mutant.part == "keys").count(),
            5
        );
        drawn.into_iter().map(|mutant| mutant.name).collect()
    };
    assert_eq!(names(1), names(1));
    assert_ne!(names(1), names(2));

    // A new mutant replaces at most one other.
    let more = [vec![of("keys", 40)], all.clone()].concat();
    let drawn = draw(more, 10, 1);
    let kept = drawn
        .iter()
        .filter(|mutant| names(1).contains(&mutant.name));
    assert!(kept.count() >= 9);
}

fn named(name: &str) -> Mutant {
    Mutant {
        name: name.to_owned(),
        file: "node/replication/wal/src/lib.rs".to_owned(),
        ..mutant(span((1, 1), (1, 1)), span((1, 1), (1, 1)), "")
    }
}

#[test]
fn names_have_no_lines_and_differ() {
    let mut mutants = [
        named("node/replication/wal/src/lib.rs:3:9: replace < with > in open"),
        named("node/replication/wal/src/lib.rs:7:9: replace < with > in open"),
    ];
    name_without_lines(&mut mutants);
    let name = "replication/wal/src/lib.rs: replace < with > in open";
    assert_eq!(
        mutants.map(|mutant| mutant.name),
        [name, &format!("{name} (2)")]
    );
}

#[test]
fn a_survivor_keeps_its_reason_when_the_table_is_written_again() {
    let (found, survivor) = (named("found"), named("replace || with &&"));
    let failed = Outcome {
        failed_test: Some("a test".to_owned()),
        failed_run: Some("a run".to_owned()),
        ..Outcome::default()
    };
    let rows = [(&found, failed), (&survivor, Outcome::default())];
    let write = |document: &str| {
        let text = table::mutants(&rows, 9, 1, document);
        table::replace(document, "mutants", &text).unwrap()
    };
    let first = write("before\n<!-- generated: mutants -->\nold\n<!-- end: mutants -->\nbehind\n");
    assert!(
        first.contains("| all | 2 | 1 (50 %) | 1 (50 %) | 1 (50 %) |"),
        "{first}"
    );
    assert!(first.starts_with("before") && first.ends_with("behind\n") && !first.contains("old"));
    let explained = first.replace("not explained yet", "both are never true");
    assert_ne!(explained, first);
    assert_eq!(write(&explained), explained);
}

#[test]
fn past_bugs_fit_the_sources_and_the_scenarios() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
    for bug in past_bugs::read(&root).unwrap() {
        let finding = &bug.finding;
        assert_eq!(bug.untried.is_some(), bug.edits.is_empty(), "{finding}");
        assert_eq!(bug.untried.is_some(), bug.scenarios.is_empty(), "{finding}");
        for name in &bug.scenarios {
            let file = root.join(format!("scenarios/files/{name}.toml"));
            assert!(file.is_file(), "{finding}: no scenario {name}");
        }
    }
}
