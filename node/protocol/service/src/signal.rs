//! The signals that stop tasks.

use schemars::{JsonSchema, Schema, SchemaGenerator, json_schema};
use serde::{Deserialize, Serialize};
use std::borrow::Cow;

/// A signal that stops a program.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(try_from = "String", into = "&'static str")]
pub enum StopSignal {
    /// Many programs reload their configuration instead.
    Hup,
    /// PostgreSQL disconnects its clients and stops immediately.
    Int,
    /// nginx and PHP-FPM finish their current requests first.
    Quit,
    /// HAProxy finishes its current requests first.
    Usr1,
    /// Depends on the program.
    Usr2,
    /// Most programs expect this signal.
    Term,
    /// Apache finishes its current requests first.
    Winch,
}

impl StopSignal {
    /// All signals with their names and their numbers on Linux.
    const ALL: [(StopSignal, &str, i32); 7] = [
        (StopSignal::Hup, "SIGHUP", 1),
        (StopSignal::Int, "SIGINT", 2),
        (StopSignal::Quit, "SIGQUIT", 3),
        (StopSignal::Usr1, "SIGUSR1", 10),
        (StopSignal::Usr2, "SIGUSR2", 12),
        (StopSignal::Term, "SIGTERM", 15),
        (StopSignal::Winch, "SIGWINCH", 28),
    ];

    pub fn names() -> [&'static str; 7] {
        Self::ALL.map(|(_, name, _)| name)
    }

    /// Parses a signal like Docker: `SIGINT`, `int` or `2`.
    pub fn parse(text: &str) -> Result<Self, String> {
        let upper = text.to_ascii_uppercase();
        let mut all = Self::ALL.into_iter();
        let found = all.find(|(_, name, number)| {
            upper == *name
                || Some(&*upper) == name.strip_prefix("SIG")
                || text == number.to_string()
        });
        found.map(|(signal, ..)| signal).ok_or_else(|| {
            let names = Self::names().join(", ");
            format!("\"{text}\" is not a supported stop signal: use one of {names}")
        })
    }

    /// Such as `SIGINT`.
    pub fn name(self) -> &'static str {
        self.entry().0
    }

    /// The number on Linux.
    pub fn number(self) -> i32 {
        self.entry().1
    }

    fn entry(self) -> (&'static str, i32) {
        let mut all = Self::ALL.into_iter();
        let found = all.find(|(signal, ..)| *signal == self);
        let (_, name, number) = found.expect("the table has every signal");
        (name, number)
    }
}

impl JsonSchema for StopSignal {
    fn schema_name() -> Cow<'static, str> {
        "StopSignal".into()
    }

    fn json_schema(_: &mut SchemaGenerator) -> Schema {
        json_schema!({ "type": "string", "enum": StopSignal::names() })
    }
}

impl TryFrom<String> for StopSignal {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        StopSignal::parse(&text)
    }
}

impl From<StopSignal> for &'static str {
    fn from(signal: StopSignal) -> Self {
        signal.name()
    }
}
