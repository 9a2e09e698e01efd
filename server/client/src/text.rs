//! Reads small text files as editors and shells save them.

/// Decodes UTF-8, or UTF-16 with a byte order mark. Drops the mark.
///
/// # Errors
/// The cause and the remedy, for any other encoding.
pub fn decode(bytes: &[u8]) -> Result<String, String> {
    let unit: Option<fn([u8; 2]) -> u16> = match bytes {
        [0xff, 0xfe, ..] => Some(u16::from_le_bytes),
        [0xfe, 0xff, ..] => Some(u16::from_be_bytes),
        _ => None,
    };
    let text = match (unit, bytes.as_chunks()) {
        (Some(unit), (pairs, [])) => {
            let units = pairs.iter().copied().map(unit);
            char::decode_utf16(units).collect::<Result<_, _>>().ok()
        }
        (Some(_), _) => None,
        (None, _) => Some(String::from_utf8(bytes.to_vec()).map_err(|error| {
            let before = &bytes[..error.utf8_error().valid_up_to()];
            let line = before.split(|byte| *byte == b'\n').count();
            format!("line {line} is not UTF-8; save the file as UTF-8")
        })?),
    };
    let why = "it is neither UTF-8 nor UTF-16 with a byte order mark; save the file as UTF-8";
    text.filter(|text: &String| !text.contains('\0'))
        .map(|text| text.trim_start_matches('\u{feff}').to_owned())
        .ok_or_else(|| why.to_owned())
}
