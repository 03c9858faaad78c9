//! The message for stored data in a format that this version does not read.

/// Says that `data` has the format `found` although this version reads only `known`, which version
/// wrote it, and what to do. The caller has changed nothing.
pub fn refusal(data: &str, found: u32, known: u32) -> String {
    let (writer, advice) = if found > known {
        ("a newer version", "run that version or a newer one")
    } else {
        (
            "a development build before the first release",
            "it cannot be converted, so start with an empty data directory",
        )
    };
    format!(
        "{data} has format {found}, written by {writer}, but this version reads only format {known}: {advice}; nothing was changed"
    )
}

#[cfg(test)]
mod tests {
    use super::refusal;

    #[test]
    fn refusal_names_formats_writer_and_remedy() {
        assert_eq!(
            refusal("the file", 1, 2),
            "the file has format 1, written by a development build before the first release, but this version reads only format 2: it cannot be converted, so start with an empty data directory; nothing was changed"
        );
        assert!(refusal("the file", 3, 2).contains("format 3, written by a newer version"));
    }
}
