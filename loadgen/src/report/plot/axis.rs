//! Plot axes: scaling, tick selection and the surrounding frame.

use std::ops::RangeInclusive;

use super::super::number;
use super::svg::{LINE, Svg, text_width};

#[derive(Clone, Debug)]
pub(super) struct Axis {
    log: bool,
    values: (f64, f64),
    /// Pixel coordinates of the two ends, set by [`Frame::new`].
    place: (f64, f64),
    ticks: Vec<Tick>,
}

/// The value and label of a grid line.
type Tick = (f64, String);

impl Axis {
    /// A linear axis that covers 0 and `values`, extended to round numbers, with about `most` steps
    /// or fewer.
    pub(super) fn linear(values: (f64, f64), most: usize) -> Axis {
        let from = values.0.min(0.0);
        let to = if values.1 > from {
            values.1
        } else {
            from + 1.0
        };
        let step = round_step((to - from) / most as f64);
        let (first, last) = ((from / step).floor() as i64, (to / step).ceil() as i64);
        let values = (first as f64 * step, last as f64 * step);
        Axis::new(false, values, ticks(first..=last, step))
    }

    /// A linear axis from 0 to `to` with at most `most` round steps. It extends to a nearby tick,
    /// so that a 59.9 s run gets a line at 60 s.
    pub(super) fn from_zero(to: f64, most: usize) -> Axis {
        let to = if to > 0.0 { to } else { 1.0 };
        let step = round_step(to / most as f64);
        let near = (to / step + 0.1).floor() * step;
        let to = to.max(near);
        // The epsilon keeps rounding error from dropping the last tick.
        let last = (to / step + 1e-9).floor() as i64;
        Axis::new(false, (0.0, to), ticks(0..=last, step))
    }

    /// A log axis for positive values, with both ends on the 1-2-5 series and at most `most`
    /// labels.
    pub(super) fn log(values: (f64, f64), most: usize, label: impl Fn(f64) -> String) -> Axis {
        let low = values.0.max(f64::MIN_POSITIVE);
        let high = values.1.max(low);
        // Shrink the range slightly so that floating-point error does not add a step.
        let (mut from, mut to) = (step_below(low * 1.0001), step_above(high * 0.9999));
        if to / from < 4.0 {
            (from, to) = (step_below(from * 0.6), step_above(to * 1.2));
        }
        // Use the full 1-2-5 series if it fits, else powers of ten, else every nth power.
        let all: Vec<f64> = steps(from, to).collect();
        let mut chosen = all.clone();
        let mut every = 1;
        while chosen.len() > most.max(2) {
            let power = |value: f64| value.log10().round() as i64;
            let is_power = |value: f64| (value.log10() - value.log10().round()).abs() < 1e-6;
            chosen = all.clone();
            chosen.retain(|&v| is_power(v) && power(v) % every == 0);
            every += 1;
        }
        let ticks = chosen.into_iter().map(|value| (value, label(value)));
        Axis::new(true, (from, to), ticks.collect())
    }

    pub(super) fn labelled(values: (f64, f64), labels: &[(f64, &str)]) -> Axis {
        let ticks = labels.iter().map(|&(at, label)| (at, label.to_owned()));
        Axis::new(false, values, ticks.collect())
    }

    fn new(log: bool, values: (f64, f64), ticks: Vec<Tick>) -> Axis {
        Axis {
            log,
            values,
            place: (0.0, 1.0),
            ticks,
        }
    }

    /// Maps `value` to a pixel coordinate, clamped to the axis.
    pub(super) fn at(&self, value: f64) -> f64 {
        let (from, to) = self.values;
        let value = value.clamp(from, to);
        let part = if self.log {
            (value / from).ln() / (to / from).ln()
        } else {
            (value - from) / (to - from)
        };
        self.place.0 + part * (self.place.1 - self.place.0)
    }
}

fn ticks(steps: RangeInclusive<i64>, step: f64) -> Vec<Tick> {
    let values = steps.map(|i| i as f64 * step);
    values.map(|value| (value, number::short(value))).collect()
}

/// Rounds `step` up to the 1-2-5 series.
fn round_step(step: f64) -> f64 {
    step_above(step.max(1e-12) * 0.999_999)
}

/// The 1-2-5 series from `from` to `to`.
fn steps(from: f64, to: f64) -> impl Iterator<Item = f64> {
    let first = from.log10().floor() as i32;
    let last = to.log10().ceil() as i32;
    let all = (first..=last).flat_map(|power| [1.0, 2.0, 5.0].map(|d| d * 10f64.powi(power)));
    all.filter(move |&v| v >= from * 0.999 && v <= to * 1.001)
}

fn step_below(value: f64) -> f64 {
    let base = 10f64.powf(value.log10().floor());
    let fits = [5.0, 2.0, 1.0].map(|d| d * base).into_iter();
    fits.filter(|&v| v <= value).fold(base, f64::max)
}

fn step_above(value: f64) -> f64 {
    let base = 10f64.powf(value.log10().floor());
    let fits = [1.0, 2.0, 5.0, 10.0].map(|d| d * base).into_iter();
    fits.filter(|&v| v >= value).fold(10.0 * base, f64::min)
}

/// The two axes around a plot area.
#[derive(Clone, Debug)]
pub(super) struct Frame {
    pub x: Axis,
    pub y: Axis,
}

impl Frame {
    /// Lays out the axes in a drawing of `size`, reserving `lanes` text rows above the plot in
    /// addition to the y-axis label.
    pub(super) fn new(mut x: Axis, mut y: Axis, size: (f64, f64), lanes: usize) -> Frame {
        let (width, height) = size;
        let widest = |ticks: &[Tick]| {
            let widths = ticks.iter().map(|tick| text_width(&tick.1));
            widths.fold(0.0, f64::max)
        };
        let left = widest(&y.ticks) + 12.0;
        let right = width - (widest(&x.ticks) / 2.0).max(8.0) - 2.0;
        x.place = (left, right);
        y.place = (height - 2.0 * LINE - 8.0, (1 + lanes) as f64 * LINE + 10.0);
        Frame { x, y }
    }

    /// Left, top, right and bottom edges of the plot area.
    pub(super) fn inner(&self) -> (f64, f64, f64, f64) {
        let ((left, right), (bottom, top)) = (self.x.place, self.y.place);
        (left, top, right, bottom)
    }

    pub(super) fn draw(&self, svg: &mut Svg, x_name: &str, y_name: &str) {
        let (left, top, right, bottom) = self.inner();
        for tick in &self.y.ticks {
            let y = self.y.at(tick.0);
            svg.line((left, y), (right, y), "grid");
            svg.text(left - 6.0, y + 4.0, "end", "tick", &tick.1);
        }
        let mut free = f64::NEG_INFINITY;
        for tick in &self.x.ticks {
            let x = self.x.at(tick.0);
            svg.line((x, top), (x, bottom), "grid");
            let half = text_width(&tick.1) / 2.0;
            // A wide label in the corner would touch the lowest one of the y axis.
            let x = x.max(left + half - 4.0);
            // Skip a label that would overlap the previous one, but keep its grid line.
            if x - half >= free {
                svg.text(x, bottom + LINE, "middle", "tick", &tick.1);
                free = x + half + 4.0;
            }
        }
        svg.line((left, bottom), (right, bottom), "axis");
        svg.text(right, bottom + 2.0 * LINE, "end", "name", x_name);
        svg.text(2.0, LINE - 3.0, "start", "name", y_name);
    }
}
