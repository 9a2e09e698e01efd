//! A minimal SVG writer. All text is escaped.

use std::fmt::Write as _;

use askama::filters::{Escaper, Html};

use super::COLOURS;

/// Line height in SVG units. The style sheet sets a font size of 12.
pub(super) const LINE: f64 = 16.0;
const MARKERS: usize = 6;

pub(super) struct Svg {
    out: String,
}

impl Svg {
    /// Starts a `width` by `height` drawing that scales to its container. `title` is the screen
    /// reader label; an empty one hides the drawing from screen readers.
    pub(super) fn new(width: f64, height: f64, title: &str) -> Svg {
        let mut svg = Svg {
            out: String::with_capacity(8 << 10),
        };
        let _ = write!(
            svg.out,
            "<svg viewBox=\"0 0 {width:.0} {height:.0}\" width=\"{width:.0}\" \
             height=\"{height:.0}\""
        );
        if title.is_empty() {
            svg.out.push_str(" aria-hidden=\"true\">");
        } else {
            svg.out.push_str(" role=\"img\" aria-label=\"");
            svg.escaped(title);
            svg.out.push_str("\">");
        }
        svg
    }

    fn escaped(&mut self, text: &str) {
        // Writing to a `String` cannot fail.
        let _ = Html.write_escaped_str(&mut self.out, text);
    }

    pub(super) fn line(&mut self, from: (f64, f64), to: (f64, f64), class: &str) {
        let ((x1, y1), (x2, y2)) = (from, to);
        let _ = write!(
            self.out,
            "<path class=\"{class}\" d=\"M{x1:.1},{y1:.1} L{x2:.1},{y2:.1}\"/>"
        );
    }

    pub(super) fn path(&mut self, commands: &str, class: &str) {
        let _ = write!(self.out, "<path class=\"{class}\" d=\"{commands}\"/>");
    }

    /// Draws a rectangle with its top left corner at `at` and the tooltip `tooltip`.
    pub(super) fn rect(&mut self, at: (f64, f64), size: (f64, f64), class: &str, tooltip: &str) {
        let ((x, y), (width, height)) = (at, size);
        let _ = write!(
            self.out,
            "<rect class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" width=\"{width:.1}\" \
             height=\"{height:.1}\">"
        );
        self.title(tooltip);
        self.out.push_str("</rect>");
    }

    /// Draws text with its baseline at `y` and its `anchor` (`start`, `middle`, `end`) at `x`.
    pub(super) fn text(&mut self, x: f64, y: f64, anchor: &str, class: &str, text: &str) {
        let _ = write!(
            self.out,
            "<text class=\"{class}\" x=\"{x:.1}\" y=\"{y:.1}\" text-anchor=\"{anchor}\">"
        );
        self.escaped(text);
        self.out.push_str("</text>");
    }

    /// Draws the marker of line `i` with the tooltip `tooltip`.
    pub(super) fn marker(&mut self, i: usize, x: f64, y: f64, tooltip: &str) {
        let (a, b) = (3.2, 4.2);
        let shape = match i % MARKERS {
            0 => format!(
                "M{:.1},{y:.1} a{a},{a} 0 1 0 {d},0 a{a},{a} 0 1 0 -{d},0 Z",
                x - a,
                d = 2.0 * a
            ),
            1 => format!("M{:.1},{:.1} h6 v6 h-6 Z", x - 3.0, y - 3.0),
            2 => format!("M{x:.1},{:.1} l{b},7.6 h-{w} Z", y - b, w = 2.0 * b),
            3 => format!("M{x:.1},{:.1} l{b},{b} l-{b},{b} l-{b},-{b} Z", y - b),
            4 => format!("M{x:.1},{:.1} l{b},-7.6 h-{w} Z", y + b, w = 2.0 * b),
            _ => format!("M{:.1},{:.1} h3 v8 h-3 Z", x - 1.5, y - 4.0),
        };
        let _ = write!(
            self.out,
            "<path class=\"dot c{}\" d=\"{shape}\">",
            i % COLOURS
        );
        self.title(tooltip);
        self.out.push_str("</path>");
    }

    fn title(&mut self, tooltip: &str) {
        if !tooltip.is_empty() {
            self.out.push_str("<title>");
            self.escaped(tooltip);
            self.out.push_str("</title>");
        }
    }

    pub(super) fn finish(mut self) -> String {
        self.out.push_str("</svg>");
        self.out
    }
}

/// Upper estimate of the width of `text` at the default size in common fonts.
pub(super) fn text_width(text: &str) -> f64 {
    text.chars()
        .map(|c| match c {
            'W' | 'M' | 'm' | 'w' | '@' | '%' | '–' | '—' | '…' => 12.0,
            'i' | 'j' | 'l' | '.' | ',' | ':' | ';' | '\'' | '|' | ' ' | '!' => 4.5,
            c if c.is_ascii_uppercase() => 9.2,
            c if c.is_ascii() => 7.7,
            // Ideographs are full-width.
            c if u32::from(c) >= 0x1100 => 12.5,
            _ => 8.5,
        })
        .sum()
}

/// Truncates `text` with an ellipsis to fit a width of `most`.
pub(super) fn fitted(text: &str, most: f64) -> String {
    if text_width(text) <= most {
        return text.to_owned();
    }
    let mut out = String::new();
    let mut left = most - text_width("…");
    for c in text.chars() {
        left -= text_width(c.encode_utf8(&mut [0; 4]));
        if left < 0.0 {
            break;
        }
        out.push(c);
    }
    out.trim_end().to_owned() + "…"
}
