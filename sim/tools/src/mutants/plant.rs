//! Inserts mutants behind a switch: pure functions on source text.
//!
//! The body of a function becomes a `match` on the selected mutant, with a changed copy of the
//! whole body for each mutant and the original for all others. So no expression has to be parsed.
//! Each copy has its own lines, below a comment with its number: the line of a compiler error
//! identifies the mutant.

use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Prefix of the comment with the number of the mutant whose copy follows; 0 for the original.
const MARK: &str = "// mutant ";
/// Selects the mutant of the process.
const SWITCH: &str = "match ::base::mutant::active(";

/// A position in a file: line and column from 1, columns in characters.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct SourcePosition {
    pub line: usize,
    pub column: usize,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Span {
    pub start: SourcePosition,
    /// Behind the last character.
    pub end: SourcePosition,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Function {
    /// Includes visibility, signature and body.
    pub span: Span,
}

/// A mutant, as cargo-mutants lists it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Mutant {
    pub name: String,
    pub file: String,
    /// The function that it changes; none outside of functions.
    pub function: Option<Function>,
    /// The replaced source text.
    pub span: Span,
    pub replacement: String,
    /// Part of the node, such as `log`.
    #[serde(default)]
    pub part: String,
}

/// A file with inserted mutants.
#[derive(Debug, Default)]
pub struct Planted {
    pub text: String,
    /// Mutants that cannot be inserted: outside of functions, in constant functions, or in nested
    /// functions.
    pub left_out: Vec<u32>,
}

/// Inserts `mutants` of this file, by number, into `text`. A function calls `base::mutant::active`
/// with the number of its first mutant.
pub fn insert(text: &str, mutants: &BTreeMap<u32, &Mutant>) -> Planted {
    let mut functions: BTreeMap<Span, Vec<u32>> = BTreeMap::new();
    let mut left_out = Vec::new();
    for (number, mutant) in mutants {
        match &mutant.function {
            Some(function) => functions.entry(function.span).or_default().push(*number),
            None => left_out.push(*number),
        }
    }
    let mut planted = text.to_owned();
    let mut after = usize::MAX;
    // From the end, so that earlier positions stay valid.
    for (span, numbers) in functions.into_iter().rev() {
        let (start, end) = (offset(text, span.start), offset(text, span.end));
        let body = body(&text[start..end]).filter(|_| end <= after);
        let Some(open) = body.map(|open| start + open) else {
            left_out.extend(numbers);
            continue;
        };
        let close = end - 1;
        let mut arms = format!("{{ {SWITCH}{}) {{\n", numbers[0]);
        for number in &numbers {
            let mutant = mutants[number];
            let (from, to) = (
                offset(text, mutant.span.start),
                offset(text, mutant.span.end),
            );
            let (before, behind) = (&text[open + 1..from], &text[to..close]);
            let changed = &mutant.replacement;
            arms += &format!("{number} => {{ {MARK}{number}\n{before}{changed}{behind}\n}}\n");
        }
        arms += &format!("_ => {{ {MARK}0\n{}\n}}\n}} }}", &text[open + 1..close]);
        planted.replace_range(open..end, &arms);
        after = start;
    }
    Planted {
        text: planted,
        left_out,
    }
}

/// The mutants that may have caused an error in `line` of a file with mutants: the one whose copy
/// contains it, or else all of the function.
pub fn responsible_mutants(text: &str, line: usize) -> Vec<u32> {
    let number = |line: &&str| line.split_once(MARK)?.1.trim().parse::<u32>().ok();
    let lines: Vec<&str> = text.lines().collect();
    let before = &lines[..line.min(lines.len())];
    let Some(switch) = before.iter().rposition(|line| line.contains(SWITCH)) else {
        return Vec::new();
    };
    if let Some(own @ 1..) = before[switch..].iter().rev().find_map(number) {
        return vec![own];
    }
    let all = lines[switch..].iter().filter_map(number);
    all.take_while(|number| *number > 0).collect()
}

/// Offset of a function's body: its first brace outside of parentheses. None for a constant
/// function.
fn body(function: &str) -> Option<usize> {
    let mut depth = 0;
    for (at, sign) in function.char_indices() {
        match sign {
            '(' | '[' => depth += 1,
            ')' | ']' => depth -= 1,
            '{' if depth == 0 => return (!function[..at].contains("const fn")).then_some(at),
            _ => {}
        }
    }
    None
}

/// The byte offset of a position in `text`.
fn offset(text: &str, place: SourcePosition) -> usize {
    let before: usize = text
        .split_inclusive('\n')
        .take(place.line - 1)
        .map(str::len)
        .sum();
    let line = &text[before..];
    let column = line.char_indices().nth(place.column - 1);
    before + column.map_or(line.len(), |(at, _)| at)
}

/// The module `base::mutant` of the copy: selects the mutant of a process, and records which
/// functions ran. `len` is greater than all numbers.
pub fn switch_module(len: u32) -> String {
    format!(
        r#"//! The mutant of this process: the number in STORM_MUTANT, or none.
#![allow(missing_docs, clippy::all)]
use std::io::Write;
use std::sync::atomic::{{AtomicBool, AtomicU32, Ordering::Relaxed}};

static REACHED: [AtomicBool; {len}] = [const {{ AtomicBool::new(false) }}; {len}];
static ACTIVE: AtomicU32 = AtomicU32::new(u32::MAX);

pub fn active(function: usize) -> u32 {{
    if !REACHED[function].load(Relaxed) && !REACHED[function].swap(true, Relaxed) {{
        tell(function);
    }}
    chosen()
}}

pub fn is(number: u32) -> bool {{
    chosen() == number
}}

fn chosen() -> u32 {{
    match ACTIVE.load(Relaxed) {{
        u32::MAX => {{
            let chosen = std::env::var("STORM_MUTANT").ok();
            let chosen = chosen.and_then(|text| text.parse().ok()).unwrap_or(0);
            ACTIVE.store(chosen, Relaxed);
            chosen
        }}
        chosen => chosen,
    }}
}}

fn tell(function: usize) {{
    if let Some(path) = std::env::var_os("STORM_MUTANT_REACHED") {{
        let file = std::fs::OpenOptions::new().append(true).create(true).open(path);
        file.and_then(|mut file| file.write_all(format!("{{function}}\n").as_bytes())).ok();
    }}
}}

pub fn reached() -> impl Iterator<Item = (String, u64)> {{
    let all = REACHED.iter().enumerate();
    let reached = all.filter(|(_, reached)| reached.load(Relaxed));
    reached.map(|(function, _)| (format!("mutant {{function}}"), 1))
}}
"#
    )
}
