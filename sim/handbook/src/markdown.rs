//! Markdown and number formatting for all pages.

/// A time that did not pass.
pub(crate) const NO_TIME: &str = "none";

/// A page while it is written.
pub(crate) struct Markdown(String);

impl Markdown {
    /// Starts a page with its title and first paragraph.
    pub(crate) fn new(title: &str, intro: &str) -> Markdown {
        Markdown(format!("# {title}\n\n{intro}\n"))
    }

    /// Adds a section with its heading, unless the text is empty.
    pub(crate) fn section(&mut self, heading: &str, text: &str) {
        if !text.trim().is_empty() {
            self.0 += &format!("\n## {heading}\n\n{}\n", text.trim());
        }
    }

    pub(crate) fn finish(self) -> String {
        self.0
    }
}

/// A value with its unit: milliseconds as seconds from one second on, counts without decimals.
pub fn format_amount(value: f64, unit: &str) -> String {
    match unit {
        "ms" if value == 0.0 => return NO_TIME.to_owned(),
        "ms" => {}
        "percent" => return format!("{value:.0} %"),
        _ => return format!("{value:.0}"),
    }
    if value < 999.5 {
        return format!("{value:.0} ms");
    }
    let text = format!("{:.2}", value / 1_000.0);
    format!("{} s", text.trim_end_matches('0').trim_end_matches('.'))
}

/// Escapes text for a table cell.
pub(crate) fn escape_cell(text: &str) -> String {
    text.replace('|', "\\|")
        .replace('<', "&lt;")
        .replace('>', "&gt;")
}
