//! Request path handling for `parse` and `serve`. As in Go's server, paths are percent-decoded once
//! and redirected if they are not canonical.

use percent_encoding::{AsciiSet, CONTROLS, percent_decode_str, utf8_percent_encode};

/// Characters to percent-encode in a redirect path.
const ESCAPED: &AsciiSet = &CONTROLS
    .add(b' ')
    .add(b'"')
    .add(b'#')
    .add(b'%')
    .add(b'<')
    .add(b'>')
    .add(b'?')
    .add(b'[')
    .add(b'\\')
    .add(b']')
    .add(b'^')
    .add(b'`')
    .add(b'{')
    .add(b'|')
    .add(b'}');

/// Percent-decodes a path. Returns `None` for a malformed escape or invalid UTF-8.
pub fn decode(path: &str) -> Option<String> {
    let mut rest = path.split('%').skip(1);
    let is_sound = rest.all(|after| {
        let digits = after.as_bytes().first_chunk::<2>();
        digits.is_some_and(|digits| digits.iter().all(u8::is_ascii_hexdigit))
    });
    let decoded = percent_decode_str(path).decode_utf8().ok()?;
    is_sound.then(|| decoded.into_owned())
}

/// Returns the redirect target if `path` is not canonical. A canonical path starts with `/` and has
/// no empty, `.` or `..` segments. A trailing slash is preserved.
pub fn redirect_target(path: &str) -> Option<String> {
    let mut elements: Vec<&str> = Vec::new();
    for element in path.split('/') {
        match element {
            "" | "." => {}
            ".." => drop(elements.pop()),
            element => elements.push(element),
        }
    }
    let mut shortest = format!("/{}", elements.join("/"));
    if path.ends_with('/') && shortest != "/" {
        shortest.push('/');
    }
    (shortest != path).then(|| utf8_percent_encode(&shortest, ESCAPED).to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_path_is_decoded_once_and_bad_sequences_are_refused() {
        assert_eq!(decode("/v3/kv/%70ut").as_deref(), Some("/v3/kv/put"));
        assert_eq!(decode("/a%2570").as_deref(), Some("/a%70"));
        for bad in ["/%", "/%7", "/%zz", "/a%7g", "/%ff"] {
            assert_eq!(decode(bad), None, "{bad}");
        }
    }

    #[test]
    fn only_unclean_paths_redirect() {
        for (path, to) in [
            ("/v3//kv/put", "/v3/kv/put"),
            ("//health", "/health"),
            ("/v3/./kv/put", "/v3/kv/put"),
            ("/v3/../../health", "/health"),
            ("/a/b/..", "/a"),
            ("/a//", "/a/"),
            ("//a ?", "/a%20%3F"),
            ("", "/"),
        ] {
            assert_eq!(redirect_target(path).as_deref(), Some(to), "{path}");
        }
        for path in ["/", "/health", "/v3/kv/put", "/v3/", "/a..b/.c"] {
            assert_eq!(redirect_target(path), None, "{path}");
        }
    }
}
