//! Text output: tables, sizes, times, and values that may be binary.

use base::feature_level::Release;
use base64::Engine;
use comfy_table::{ContentArrangement, Table, presets};
use serde_json::Value;
use std::time::{Duration, UNIX_EPOCH};

/// Maximum length of a value in a table, characters.
const CELL_CHARS_MAX: usize = 60;
/// The last second that is printed: later years have more digits.
const YEAR_9999_MS: u64 = 253_402_300_799_000;

/// A table without borders: uppercase heading, columns separated by two spaces.
pub fn table(heading: &[&str], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let mut table = Table::new();
    table
        .load_style(presets::NOTHING)
        .set_content_arrangement(ContentArrangement::Disabled)
        .set_header(heading.iter().map(|word| word.to_uppercase()));
    table.add_rows(rows);
    for column in table.column_iter_mut() {
        column.set_padding((0, 2));
    }
    let lines: Vec<String> = table
        .lines()
        .map(|line| line.trim_end().to_owned() + "\n")
        .collect();
    lines.concat()
}

/// Name and value in two columns, without a heading.
pub fn pairs(rows: &[(&str, String)]) -> String {
    let width = rows.iter().map(|(name, _)| name.len()).max().unwrap_or(0);
    let line = |(name, value): &(&str, String)| format!("{name:width$}  {value}\n");
    rows.iter().map(line).collect()
}

/// A value; `-` if it is unknown.
pub fn or_dash<T: ToString>(value: Option<T>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}

/// Values separated by commas; `-` if there are none.
pub fn list<T: ToString>(values: &[T]) -> String {
    let values: Vec<String> = values.iter().map(T::to_string).collect();
    or_dash((!values.is_empty()).then(|| values.join(", ")))
}

/// A field as text; `-` if it is absent.
pub fn field(value: &Value, name: &str) -> String {
    match value.get(name) {
        None | Some(Value::Null) => "-".to_owned(),
        Some(Value::String(text)) => text.clone(),
        Some(other) => other.to_string(),
    }
}

/// Version and highest feature level of a node's program, such as `1.2.3 (level 2)`.
pub fn release(release: Option<&Release>) -> String {
    match release.filter(|release| !release.version.is_empty()) {
        Some(release) => format!("{} (level {})", release.version, release.level_max.max(1)),
        None => "-".to_owned(),
    }
}

/// The bytes of a field that is text, or base64 under `<name>_base64`.
pub fn bytes(value: &Value, name: &str) -> Option<Vec<u8>> {
    if let Some(text) = value.get(name).and_then(Value::as_str) {
        return Some(text.as_bytes().to_vec());
    }
    let text = value.get(format!("{name}_base64"))?.as_str()?;
    base64::engine::general_purpose::STANDARD.decode(text).ok()
}

/// Bytes on one line: text as it is, other bytes escaped, long values truncated.
pub fn cell(bytes: Option<Vec<u8>>) -> String {
    let Some(bytes) = bytes else {
        return "-".to_owned();
    };
    let text = match String::from_utf8(bytes) {
        Ok(text) => text
            .escape_debug()
            .to_string()
            .replace("\\\"", "\"")
            .replace("\\'", "'"),
        Err(error) => error.as_bytes().escape_ascii().to_string(),
    };
    if text.chars().count() <= CELL_CHARS_MAX {
        return text;
    }
    let cut: String = text.chars().take(CELL_CHARS_MAX - 1).collect();
    cut + "…"
}

pub use service::share::format_bytes as size;

/// Time since `then_ms` in one unit: `12s`, `5m`, `3h`, `2d`.
pub fn ago(now_ms: u64, then_ms: u64) -> String {
    let seconds = now_ms.saturating_sub(then_ms) / 1000;
    match seconds {
        0..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m", seconds / 60),
        3_600..86_400 => format!("{}h", seconds / 3_600),
        _ => format!("{}d", seconds / 86_400),
    }
}

/// A time in UTC, such as `2026-11-21T15:04:05Z`; `-` for 0, which means no time.
pub fn time(unix_ms: u64) -> String {
    if unix_ms == 0 {
        return "-".to_owned();
    }
    let shown = Duration::from_millis(unix_ms.min(YEAR_9999_MS));
    humantime::format_rfc3339_seconds(UNIX_EPOCH + shown).to_string()
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn table_columns_are_aligned() {
        let rows = vec![
            vec!["1".to_owned(), "north".to_owned()],
            vec!["12".to_owned(), "s".to_owned()],
        ];
        assert_eq!(table(&["id", "name"], rows), "ID  NAME\n1   north\n12  s\n");
        assert_eq!(
            pairs(&[("a", "1".into()), ("bcd", "2".into())]),
            "a    1\nbcd  2\n"
        );
    }

    #[test]
    fn binary_and_long_values_fit_in_a_cell() {
        assert_eq!(cell(Some(b"plain \"text\"".to_vec())), "plain \"text\"");
        assert_eq!(cell(Some(b"two\nlines".to_vec())), "two\\nlines");
        assert_eq!(cell(Some(vec![0xff, 0])), "\\xff\\x00");
        assert_eq!(cell(None), "-");
        assert_eq!(cell(Some(vec![b'x'; 100])).chars().count(), CELL_CHARS_MAX);
    }

    #[test]
    fn bytes_are_read_from_text_or_base64() {
        assert_eq!(bytes(&json!({"value": "a"}), "value"), Some(b"a".to_vec()));
        assert_eq!(
            bytes(&json!({"value_base64": "/w=="}), "value"),
            Some(vec![0xff])
        );
        assert_eq!(bytes(&json!({}), "value"), None);
    }

    #[test]
    fn times_are_printed_in_utc() {
        assert_eq!(time(951_782_399_000), "2000-02-28T23:59:59Z");
        assert_eq!(time(951_868_799_999), "2000-02-29T23:59:59Z");
        assert_eq!(time(1_795_359_845_000), "2026-11-22T15:04:05Z");
        assert_eq!(time(1_704_067_199_000), "2023-12-31T23:59:59Z");
        assert_eq!(time(0), "-");
        assert_eq!(ago(100_000, 40_000), "1m");
        assert_eq!(ago(0, 40_000), "0s");
    }

    #[test]
    fn sizes_are_rounded() {
        assert_eq!(size(12), "12 B");
        assert_eq!(size(1536), "1.5 KiB");
        assert_eq!(size(5 << 30), "5.0 GiB");
    }
}
