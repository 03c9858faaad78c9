//! `kv txn`: runs a transaction from a text or JSON file.
//!
//! The text has one line per comparison or operation. JSON is sent unchanged as the body of `POST
//! /v1/txn`.

use crate::keys as kv;
use crate::{CommandOutput, Context, Error, Exit, table};
use api_types::Call;
use api_types::operations::Transact;
use api_types::txn::TxnRequest;
use client::remote::Remote;
use serde_json::{Map, Value, json};

/// Describes the text format for `--help`.
pub const HELP: &str = "\
The file has one comparison or operation per line, or is the JSON body of POST /v1/txn:

  if lock/a version = 0          version, create_revision, mod_revision, lease: a number
  if config/mode value = \"fast\"  = != < >; all comparisons must succeed
  then put lock/a me
  then get config/mode
  else get lock/a                put KEY VALUE [LEASE], delete KEY, get KEY

Put words with spaces in double quotes. # starts a comment. Exit code 4 if a comparison fails.

Examples:
  seaworthy kv txn take-lock.txn
  echo 'then put a 1' | seaworthy kv txn";

const SEE_HELP: &str = "see `seaworthy kv txn --help`";

/// Sends the transaction in `file`.
pub async fn run(file: &str, remote: &Remote, context: &Context) -> Result<CommandOutput, Error> {
    let bytes = context.read(file)?;
    let text = String::from_utf8(bytes).map_err(|_| {
        Error::usage(
            format!("{file} is not UTF-8 text"),
            "for binary values use JSON with value_base64",
        )
    })?;
    let invalid = |error| Error::usage(format!("{file}: {error}"), SEE_HELP);
    let body = if text.trim_start().starts_with('{') {
        serde_json::from_str(&text).map_err(invalid)?
    } else {
        parse(file, &text)?
    };
    let body: TxnRequest = serde_json::from_value(body).map_err(invalid)?;
    let json = remote.send(Call::<Transact>::new().body(&body)).await?;
    let held = json.get("succeeded").and_then(Value::as_bool);
    let text = result_text(&json, held == Some(true));
    let exit = match held {
        Some(false) => Exit::Condition,
        _ => Exit::Ok,
    };
    Ok(CommandOutput { json, text, exit })
}

/// The result as text.
fn result_text(json: &Value, held: bool) -> String {
    let branch = if held {
        "all comparisons succeeded: `then` was applied"
    } else {
        "a comparison failed: `else` was applied"
    };
    let mut text = format!("{branch}; revision {}\n", table::field(json, "revision"));
    let results = json.get("results").and_then(Value::as_array);
    for (at, result) in results.into_iter().flatten().enumerate() {
        text += &format!("{}. {}", at + 1, operation_text(result));
    }
    text
}

fn operation_text(result: &Value) -> String {
    let fields = result.as_object().cloned().unwrap_or_else(Map::new);
    let Some((kind, done)) = fields.into_iter().next() else {
        return "nothing\n".to_owned();
    };
    match kind.as_str() {
        "put" => format!("put: version {}\n", table::field(&done, "version")),
        "delete" => format!("delete: {} deleted\n", table::field(&done, "deleted")),
        "get" => {
            let kvs = done.get("kvs").and_then(Value::as_array).cloned();
            format!("get:\n{}", kv::records(&kvs.unwrap_or_default()))
        }
        _ => format!("{kind}: {done}\n"),
    }
}

/// Parses the text format to the JSON body.
fn parse(file: &str, text: &str) -> Result<Value, Error> {
    let mut compare = Vec::new();
    let mut success = Vec::new();
    let mut failure = Vec::new();
    for (at, line) in text.lines().enumerate() {
        let wrong = |why: &str| Error::usage(format!("{file}:{}: {why}", at + 1), SEE_HELP);
        let words = words(line).ok_or_else(|| wrong("unterminated quote"))?;
        let words: Vec<&str> = words.iter().map(String::as_str).collect();
        match words.as_slice() {
            [] => {}
            ["if", rest @ ..] => compare.push(parse_comparison(rest).map_err(wrong)?),
            ["then", rest @ ..] => success.push(parse_operation(rest).map_err(wrong)?),
            ["else", rest @ ..] => failure.push(parse_operation(rest).map_err(wrong)?),
            _ => return Err(wrong("a line must start with if, then or else")),
        }
    }
    Ok(json!({ "compare": compare, "success": success, "failure": failure }))
}

fn parse_comparison(words: &[&str]) -> Result<Value, &'static str> {
    let [key, target, relation, with] = words else {
        return Err("expected: if KEY TARGET RELATION NUMBER-OR-VALUE");
    };
    let relation = match *relation {
        "=" | "==" => "equal",
        "!=" => "not_equal",
        ">" => "greater",
        "<" => "less",
        _ => return Err("the relation must be one of = != < >"),
    };
    let (name, with) = match *target {
        "value" => ("value", json!(with)),
        "version" | "create_revision" | "mod_revision" | "lease" => {
            let number: u64 = with.parse().map_err(|_| "this target needs a number")?;
            ("number", json!(number))
        }
        _ => {
            return Err(
                "the target must be one of version, create_revision, mod_revision, lease, value",
            );
        }
    };
    Ok(json!({ "key": key, "target": target, "relation": relation, name: with }))
}

fn parse_operation(words: &[&str]) -> Result<Value, &'static str> {
    match words {
        ["put", key, value] => Ok(json!({ "put": { "key": key, "value": value } })),
        ["put", key, value, lease] => {
            let lease: u64 = lease.parse().map_err(|_| "the lease must be a number")?;
            Ok(json!({ "put": { "key": key, "value": value, "lease": lease } }))
        }
        ["delete", key] => Ok(json!({ "delete": { "key": key } })),
        ["get", key] => Ok(json!({ "get": { "key": key } })),
        _ => Err("expected: put KEY VALUE [LEASE], delete KEY or get KEY"),
    }
}

/// Splits a line into words; none if unterminated quote.
fn words(line: &str) -> Option<Vec<String>> {
    let mut words = Vec::new();
    let mut letters = line.chars().peekable();
    while let Some(letter) = letters.next() {
        match letter {
            '#' => break,
            '"' => words.push(quoted(&mut letters)?),
            letter if letter.is_whitespace() => {}
            letter => {
                let mut word = letter.to_string();
                while let Some(next) = letters.next_if(|next| !next.is_whitespace()) {
                    word.push(next);
                }
                words.push(word);
            }
        }
    }
    Some(words)
}

/// The rest of a quoted word, with the escapes `\"`, `\\`, `\n` and `\t`.
fn quoted(letters: &mut impl Iterator<Item = char>) -> Option<String> {
    let mut word = String::new();
    loop {
        match letters.next()? {
            '"' => return Some(word),
            '\\' => word.push(match letters.next()? {
                'n' => '\n',
                't' => '\t',
                other => other,
            }),
            letter => word.push(letter),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_parsed_to_the_json_body() {
        let text = "# take the lock\nif lock version = 0\nif mode value != \"very \\\"fast\\\"\"\n\nthen put lock me 7\nthen delete old # gone\nelse get lock\n";
        let body = parse("t", text).unwrap();
        assert_eq!(
            body,
            json!({
                "compare": [
                    {"key": "lock", "target": "version", "relation": "equal", "number": 0},
                    {"key": "mode", "target": "value", "relation": "not_equal", "value": "very \"fast\""},
                ],
                "success": [
                    {"put": {"key": "lock", "value": "me", "lease": 7}},
                    {"delete": {"key": "old"}},
                ],
                "failure": [{"get": {"key": "lock"}}],
            })
        );
    }

    #[test]
    fn syntax_errors_have_a_line_number() {
        for (text, message) in [
            ("\nwhen x", "t:2: a line must start with if, then or else"),
            ("if a version = x", "t:1: this target needs a number"),
            ("if a size = 1", "t:1: the target must be one of"),
            ("then put a", "t:1: expected: put KEY VALUE"),
            ("then put a \"b", "t:1: unterminated quote"),
        ] {
            let error = parse("t", text).unwrap_err().to_string();
            assert!(error.contains(message), "{text}: {error}");
        }
    }
}
