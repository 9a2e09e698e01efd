//! Hides the passwords in URLs, for messages, reports and pages that repeat what a user has given.

/// Replaces the `name:password` part of every URL in `text`. The URL may be malformed, so all up to
/// its last `@` counts.
pub fn without_userinfo(text: &str) -> String {
    let mut parts = text.split_inclusive("://");
    let mut shown = parts.next().unwrap_or_default().to_owned();
    for part in parts {
        let url = part.split(char::is_whitespace).next().unwrap_or_default();
        // The path of a Unix socket begins with a slash.
        match url.rfind('@').filter(|_| !url.starts_with('/')) {
            Some(at) => shown.extend(["***", &part[at..]]),
            None => shown.push_str(part),
        }
    }
    shown
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_logins_are_hidden() {
        let text = "http://a:1,https://u:p/@w@b:2,unix:///run/a@b: ask root@c";
        let shown = "http://a:1,https://***@b:2,unix:///run/a@b: ask root@c";
        assert_eq!(super::without_userinfo(text), shown);
    }
}
