//! Time series plots with highlighted intervals, such as stalls.

use std::fmt::Write as _;

use super::axis::{Axis, Frame};
use super::svg::{LINE, Svg, fitted, text_width};
use super::{Figure, Form, Key, empty, line_class, swatch};
use crate::report::number;

const MARKERS: usize = 8;
const LARGEST: f64 = 1e15;
/// Maximum number of marks listed. The rest are only counted.
const LISTED: usize = 200;
/// Lines for the labels of marks. A label that fits in none is only listed.
const LANES: usize = 2;
/// Minimum width of a mark, so that a stall of milliseconds is visible in a run of minutes.
const WIDTH: f64 = 1.6;

type Series = (String, Vec<(f64, f64)>);
/// Start and end in seconds, and a label.
type Mark = (f64, f64, String);

/// A time unit: name, symbol and length in seconds.
type Unit = (&'static str, &'static str, f64);

/// See [`crate::report::Plot::Timeline`].
pub(super) struct Timeline<'a> {
    label: &'a str,
    log: bool,
    series: &'a [Series],
    /// Sorted by start. Marks with invalid times are dropped.
    marks: Vec<&'a Mark>,
    unit: Unit,
    /// Seconds from the start to the last point or mark.
    end: f64,
}

pub(super) fn figure(
    title: &str,
    label: &str,
    log: bool,
    series: &[Series],
    marks: &[Mark],
) -> Figure {
    let is_time = |seconds: f64| (0.0..=LARGEST).contains(&seconds);
    let marks = marks.iter().filter(|m| is_time(m.0) && is_time(m.1));
    let mut plot = Timeline {
        label,
        log,
        series,
        marks: marks.collect(),
        unit: ("seconds", "s", 1.0),
        end: 0.0,
    };
    plot.marks.sort_by(|a, b| a.0.total_cmp(&b.0));
    let last = plot.marks.iter().map(|mark| mark.1).fold(0.0, f64::max);
    plot.end = plot.points().map(|p| p.0).fold(last, f64::max);
    plot.unit = match plot.end {
        s if s <= 300.0 => plot.unit,
        s if s <= 4.0 * 3600.0 => ("minutes", "min", 60.0),
        _ => ("hours", "h", 3600.0),
    };
    Figure {
        marks: plot.listed(),
        marks_total: plot.marks.len(),
        ..Figure::new(title, |form| plot.draw(form, title), plot.legend())
    }
}

impl Timeline<'_> {
    fn legend(&self) -> Vec<Key> {
        let key = |(i, (name, points)): (usize, &Series)| {
            let values = points.iter().map(|p| p.1).filter(|v| v.is_finite());
            let most = values.reduce(f64::max);
            Key {
                swatch: swatch(i),
                name: name.clone(),
                note: most.map_or("nothing measured".to_owned(), |most| {
                    format!("max {}", number::short(most))
                }),
            }
        };
        self.series.iter().enumerate().map(key).collect()
    }

    /// Formats a time in the plot's unit, without the symbol.
    fn time(&self, seconds: f64) -> String {
        number::plain(seconds / self.unit.2)
    }

    fn points(&self) -> impl Iterator<Item = (f64, f64)> {
        let all = self.series.iter().flat_map(|(_, points)| points);
        all.copied().filter(|&point| self.is_drawable(point))
    }

    /// Treats NaN and values beyond [`LARGEST`] as measurement errors.
    fn is_drawable(&self, (x, y): (f64, f64)) -> bool {
        let is_plottable = !self.log || y >= 1.0 / LARGEST;
        (0.0..=LARGEST).contains(&x) && y.abs() <= LARGEST && is_plottable
    }

    fn frame(&self, form: Form) -> Option<Frame> {
        let low = self.points().map(|p| p.1).reduce(f64::min)?;
        let high = self.points().map(|p| p.1).fold(low, f64::max);
        let y = if self.log {
            Axis::log((low, high), 7, number::short)
        } else {
            Axis::linear((low, high), 6)
        };
        let most = if form == Form::Wide { 12 } else { 6 };
        let x = Axis::from_zero(self.end / self.unit.2, most);
        let lanes = self.marks.len().min(LANES);
        Some(Frame::new(x, y, (form.width(), form.height()), lanes))
    }

    fn draw(&self, form: Form, title: &str) -> String {
        let Some(frame) = self.frame(form) else {
            return empty(form, title);
        };
        let mut svg = Svg::new(form.width(), form.height(), title);
        self.draw_marks(&mut svg, &frame);
        frame.draw(
            &mut svg,
            self.unit.0,
            &fitted(self.label, form.width() - 8.0),
        );
        for (i, series) in self.series.iter().enumerate() {
            self.draw_line(&mut svg, &frame, i, series);
        }
        svg.finish()
    }

    fn draw_line(&self, svg: &mut Svg, frame: &Frame, i: usize, (name, points): &Series) {
        let (left, _, right, _) = frame.inner();
        let columns = (right - left).ceil() as usize;
        let at = |x: f64, y: f64| (frame.x.at(x / self.unit.2), frame.y.at(y));
        let mut commands = String::new();
        // An invalid point leaves a gap in the line.
        for run in points.split(|&point| !self.is_drawable(point)) {
            for (n, (x, y)) in downsampled(run, columns).into_iter().enumerate() {
                let (x, y) = at(x, y);
                let command = if n == 0 { 'M' } else { 'L' };
                let _ = write!(commands, "{command}{x:.1},{y:.1} ");
            }
        }
        svg.path(commands.trim_end(), &line_class(i));
        let drawable: Vec<_> = points.iter().filter(|&&p| self.is_drawable(p)).collect();
        let every = drawable.len().div_ceil(MARKERS).max(1);
        let name = fitted(name, 400.0);
        // Stagger the markers of adjacent series so that they do not overlap.
        for &&(x, y) in drawable.iter().skip(every / 2 * (i % 2)).step_by(every) {
            let (value, time) = (number::plain(y), self.time(x));
            let tooltip = format!("{name}: {value} at {time} {}", self.unit.1);
            let (x, y) = at(x, y);
            svg.marker(i, x, y, &tooltip);
        }
    }

    /// Draws the marks behind the lines, with labels above the plot where they fit.
    fn draw_marks(&self, svg: &mut Svg, frame: &Frame) {
        let (left, top, right, bottom) = frame.inner();
        // Merge overlapping marks, or their translucent fills would add up.
        let mut drawn: Vec<(f64, f64, String)> = Vec::new();
        let mut free = [left; LANES];
        for mark in &self.marks {
            let at = |seconds: f64| frame.x.at(seconds / self.unit.2);
            let width = (at(mark.1) - at(mark.0)).max(WIDTH);
            let x = at(mark.0).min(right - width);
            match drawn.last_mut() {
                Some((_, to, tooltip)) if x < *to => {
                    *to = to.max(x + width);
                    "several, listed below".clone_into(tooltip);
                }
                _ => drawn.push((x, x + width, self.describe(mark))),
            }
            let half = text_width(&mark.2) / 2.0;
            let center = (x + width / 2.0).clamp(left + half, (right - half).max(left + half));
            let lane = free.iter().position(|free| center - half >= *free);
            if let Some(lane) = lane.filter(|_| center + half <= right) {
                let y = top - LINE * (lane as f64 + 1.0 / 3.0);
                svg.text(center, y, "middle", "note", &mark.2);
                free[lane] = center + half + 10.0;
            }
        }
        for (from, to, tooltip) in drawn {
            svg.rect((from, top), (to - from, bottom - top), "mark", &tooltip);
        }
    }

    /// Describes up to `LISTED` marks, one per line.
    fn listed(&self) -> Vec<String> {
        let listed = self
            .marks
            .iter()
            .take(LISTED)
            .map(|mark| self.describe(mark));
        let mut listed: Vec<String> = listed.collect();
        if self.marks.len() > LISTED {
            let left = (self.marks.len() - LISTED) as u64;
            listed.push(format!("and {} more", number::count(left)));
        }
        listed
    }

    fn describe(&self, (from, to, what): &Mark) -> String {
        let (from, to) = (self.time(*from), self.time(*to));
        let when = if from == to {
            from
        } else {
            format!("{from} to {to}")
        };
        format!("{when} {}: {what}", self.unit.1)
    }
}

/// Downsamples time-ordered points to the minimum and maximum of each column, preserving peaks.
fn downsampled(points: &[(f64, f64)], columns: usize) -> Vec<(f64, f64)> {
    let (Some(first), Some(last)) = (points.first(), points.last()) else {
        return Vec::new();
    };
    if points.len() <= 2 * columns {
        return points.to_vec();
    }
    let width = ((last.0 - first.0) / columns as f64).max(f64::MIN_POSITIVE);
    let column = |point: &(f64, f64)| ((point.0 - first.0) / width) as usize;
    let mut out = Vec::with_capacity(2 * columns);
    for chunk in points.chunk_by(|a, b| column(a) == column(b)) {
        let by_value = |a: &&(f64, f64), b: &&(f64, f64)| a.1.total_cmp(&b.1);
        let ends = [chunk.iter().min_by(by_value), chunk.iter().max_by(by_value)];
        let mut ends: Vec<_> = ends.into_iter().flatten().copied().collect();
        ends.sort_by(|a, b| a.0.total_cmp(&b.0));
        ends.dedup();
        out.extend(ends);
    }
    out
}
