//! Renders plots for `html` as SVG, coloured by the page's style sheet.
//!
//! `plotters` 0.3.7 is not used because it has no dark mode, `viewBox`, ARIA labels or tooltips.
//! That crate also draws NaN, leaves short log axes unlabelled, and neither shortens names nor
//! thins points.
//!
//! Each plot is rendered at desktop and at phone width, because scaled-down text is unreadable. The
//! page shows whichever fits.

mod axis;
mod bars;
mod percentiles;
mod rates;
mod svg;
mod timeline;

#[cfg(test)]
mod tests;

use super::Plot;
use svg::Svg;

#[derive(Clone, Debug, Default)]
pub(super) struct Figure {
    pub title: String,
    /// SVG for desktop screens.
    pub wide: String,
    /// SVG for phone screens.
    pub narrow: String,
    pub legend: Vec<Key>,
    pub marks: Vec<String>,
    /// Total number of marked intervals. `marks` may be truncated.
    pub marks_total: usize,
}

#[derive(Clone, Debug)]
pub(super) struct Key {
    /// SVG sample of the line style.
    pub swatch: String,
    pub name: String,
    /// Extra detail, such as the series' maximum.
    pub note: String,
}

/// Desktop or phone layout.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Form {
    Wide,
    Narrow,
}

impl Form {
    fn width(self) -> f64 {
        match self {
            Form::Wide => 880.0,
            Form::Narrow => 350.0,
        }
    }

    /// Default height in SVG units, for plots not sized by their content.
    fn height(self) -> f64 {
        match self {
            Form::Wide => 340.0,
            Form::Narrow => 290.0,
        }
    }
}

impl Figure {
    fn new(title: &str, draw: impl Fn(Form) -> String, legend: Vec<Key>) -> Figure {
        Figure {
            title: title.to_owned(),
            wide: draw(Form::Wide),
            narrow: draw(Form::Narrow),
            legend,
            ..Figure::default()
        }
    }
}

impl Plot {
    pub(super) fn figure(&self) -> Figure {
        match self {
            Plot::Percentiles { title, series } => {
                let draw = |form| percentiles::draw(form, title, series);
                Figure::new(title, draw, percentiles::legend(series))
            }
            Plot::Rates { title, series } => {
                let draw = |form| rates::draw(form, title, series);
                Figure::new(title, draw, rates::legend(series))
            }
            Plot::Timeline {
                title,
                label,
                log,
                series,
                marks,
            } => timeline::figure(title, label, *log, series, marks),
            Plot::Bars {
                title,
                label,
                groups,
            } => Figure::new(
                title,
                |form| bars::draw(form, title, label, groups),
                Vec::new(),
            ),
        }
    }
}

const COLOURS: usize = 8;
const DASHES: usize = 4;

/// CSS classes for the colour and dashes of line `i`. With markers there are 24 distinct styles.
fn line_class(i: usize) -> String {
    format!("line c{} d{}", i % COLOURS, i % DASHES)
}

/// The legend sample for line `i`.
fn swatch(i: usize) -> String {
    let mut svg = Svg::new(34.0, 12.0, "");
    svg.path("M1,6 L33,6", &line_class(i));
    svg.marker(i, 17.0, 6.0, "");
    svg.finish()
}

/// The placeholder for a plot without data.
fn empty(form: Form, title: &str) -> String {
    let mut svg = Svg::new(form.width(), 60.0, title);
    svg.text(
        form.width() / 2.0,
        34.0,
        "middle",
        "tick",
        "nothing measured",
    );
    svg.finish()
}
