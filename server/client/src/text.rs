//! Reads small text files as editors and shells save them.

/// Decodes UTF-8, or UTF-16 with a byte order mark. Drops the mark.
///
/// # Errors
/// The cause and the remedy, for any other encoding.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let (text, _, has_errors) = encoding_rs::UTF_8.decode(bytes);
    let is_bad = |it: char| it == '\0' || has_errors && it == char::REPLACEMENT_CHARACTER;
    match text.split('\n').position(|line| line.contains(is_bad)) {
        None => Ok(text.trim_start_matches('\u{feff}').to_owned()),
        Some(at) => Err(format!(
            "line {} is not UTF-8; save the file as UTF-8",
            at + 1
        )),
    }
}
