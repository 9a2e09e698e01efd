//! Plots latency against rate, with both axes logarithmic.

use super::axis::{Axis, Frame};
use super::svg::Svg;
use super::{Form, Key, empty, line_class, swatch};
use crate::report::number;

type Series = [(String, Vec<(f64, f64)>)];

pub(super) fn legend(series: &Series) -> Vec<Key> {
    let key = |(i, (name, _)): (usize, &(String, _))| Key {
        swatch: swatch(i),
        name: name.clone(),
        note: String::new(),
    };
    series.iter().enumerate().map(key).collect()
}

pub(super) fn draw(form: Form, title: &str, series: &Series) -> String {
    let ends = |of: fn(&(f64, f64)) -> f64| {
        let all = || series.iter().flat_map(|(_, points)| points).map(of);
        all().reduce(f64::min).zip(all().reduce(f64::max))
    };
    let Some((rates, latencies)) = ends(|point| point.0).zip(ends(|point| point.1)) else {
        return empty(form, title);
    };
    let size = (form.width(), form.height());
    let x = Axis::log(rates, 10, number::short);
    let frame = Frame::new(x, Axis::log(latencies, 8, number::latency_of), size, 0);
    let mut svg = Svg::new(size.0, size.1, title);
    frame.draw(&mut svg, "operations a second", "latency");
    let at = |&(rate, nanos): &(f64, f64)| (frame.x.at(rate), frame.y.at(nanos));
    for (i, (name, points)) in series.iter().enumerate() {
        for pair in points.windows(2) {
            svg.line(at(&pair[0]), at(&pair[1]), &line_class(i));
        }
        for point in points {
            let (rate, latency) = (number::rate(point.0), number::latency_of(point.1));
            let (x, y) = at(point);
            svg.marker(i, x, y, &format!("{name}: {latency} at {rate}"));
        }
    }
    svg.finish()
}
