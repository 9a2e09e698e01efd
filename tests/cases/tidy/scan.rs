//! A minimal Rust scanner for the style checks. Splits each line into code and comment, and blanks
//! out literals.

/// One line of a source file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Line {
    /// The code, with strings, chars and comments blanked out.
    pub code: String,
    /// The text of comments, markers included.
    pub comment: String,
}

/// The scanner's state.
enum Inside {
    Code,
    LineComment,
    BlockComment(usize),
    Text,
    /// A raw string that ends with a quote and this many hashes.
    RawText(usize),
}

/// Scans a file into lines.
pub fn lines(source: &str) -> Vec<Line> {
    let chars: Vec<char> = source.chars().collect();
    let mut lines = vec![Line::default()];
    let mut inside = Inside::Code;
    let mut at = 0;
    while at < chars.len() {
        let (c, rest) = (chars[at], &chars[at..]);
        if c == '\n' {
            if matches!(inside, Inside::LineComment) {
                inside = Inside::Code;
            }
            lines.push(Line::default());
            at += 1;
            continue;
        }
        let line = lines.last_mut().expect("there is always a line");
        let taken = match inside {
            Inside::Code => in_code(rest, &chars[..at], line, &mut inside),
            Inside::LineComment => {
                line.comment.push(c);
                1
            }
            Inside::BlockComment(depth) => in_block_comment(rest, depth, line, &mut inside),
            Inside::Text => match c {
                '\\' if rest.get(1) != Some(&'\n') => 2,
                '"' => {
                    inside = Inside::Code;
                    1
                }
                _ => 1,
            },
            Inside::RawText(hashes) => {
                let ends = c == '"'
                    && rest[1..].iter().take(hashes).filter(|c| **c == '#').count() == hashes;
                if ends {
                    inside = Inside::Code;
                }
                if ends { 1 + hashes } else { 1 }
            }
        };
        at += taken;
    }
    lines
}

/// Scans one step of code and returns the characters consumed.
fn in_code(rest: &[char], before: &[char], line: &mut Line, inside: &mut Inside) -> usize {
    match rest {
        ['/', '/', ..] => {
            *inside = Inside::LineComment;
            line.comment.push_str("//");
            2
        }
        ['/', '*', ..] => {
            *inside = Inside::BlockComment(1);
            line.comment.push_str("/*");
            2
        }
        ['"', ..] => {
            *inside = Inside::Text;
            line.code.push_str("\"\"");
            1
        }
        ['r', ..] if !before.last().is_some_and(|c| is_word(*c) && *c != 'b') => {
            let hashes = rest[1..].iter().take_while(|c| **c == '#').count();
            if rest.get(1 + hashes) == Some(&'"') {
                *inside = Inside::RawText(hashes);
                line.code.push_str("\"\"");
                return 2 + hashes;
            }
            line.code.push('r');
            1
        }
        // A char literal. Without a closing quote in position it is a lifetime.
        ['\'', '\\', ..] => {
            let close = rest.iter().skip(3).position(|c| *c == '\'');
            line.code.push_str("''");
            close.map_or(2, |close| close + 4)
        }
        ['\'', _, '\'', ..] => {
            line.code.push_str("''");
            3
        }
        _ => {
            line.code.push(rest[0]);
            1
        }
    }
}

fn in_block_comment(rest: &[char], depth: usize, line: &mut Line, inside: &mut Inside) -> usize {
    let (taken, depth) = match rest {
        ['/', '*', ..] => (2, depth + 1),
        ['*', '/', ..] => (2, depth - 1),
        _ => (1, depth),
    };
    line.comment.extend(&rest[..taken]);
    *inside = if depth == 0 {
        Inside::Code
    } else {
        Inside::BlockComment(depth)
    };
    taken
}

/// The words of a line of code, each with its byte offset.
pub fn words(code: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut at = 0;
    std::iter::from_fn(move || {
        let start = at + code[at..].find(is_word)?;
        let length = code[start..]
            .find(|c| !is_word(c))
            .unwrap_or(code.len() - start);
        at = start + length;
        Some((start, &code[start..at]))
    })
}

fn is_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}
