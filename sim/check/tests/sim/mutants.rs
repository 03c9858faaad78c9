//! Mutants in source text: each is behind a switch, and a compiler error leads back to its mutant.

use sim::mutants::draw;
use sim::mutants::plant::{Function, Mutant, SourcePosition, Span, insert, responsible_mutants};
use std::collections::BTreeMap;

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
        part: "log".to_owned(),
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
        .map(|name| of(if name < 30 { "worker" } else { "log" }, name))
        .collect();
    let names = |seed| -> Vec<String> {
        let drawn = draw(all.clone(), 10, seed);
        assert_eq!(drawn.iter().filter(|one| one.part == "log").count(), 5);
        drawn.into_iter().map(|one| one.name).collect()
    };
    assert_eq!(names(1), names(1));
    assert_ne!(names(1), names(2));
}
