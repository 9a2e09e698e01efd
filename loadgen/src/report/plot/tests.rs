//! Tests of axes and lines. tests/cases/loadgen_report.rs checks the rendering in a browser.
#![allow(clippy::unwrap_used)]

use super::Figure;
use crate::report::Plot;
use hdrhistogram::Histogram;

fn figure(plot: &Plot) -> Figure {
    plot.figure()
}

/// Extracts the text labels in document order.
fn texts(svg: &str) -> Vec<&str> {
    let parts = svg.split("<text").skip(1);
    let inner = |part: &'_ str| {
        let from = part.find('>').unwrap() + 1;
        (from, part.find("</text>").unwrap())
    };
    parts
        .map(|part| {
            let (from, to) = inner(part);
            &part[from..to]
        })
        .collect()
}

fn latencies(nanos: impl IntoIterator<Item = u64>) -> Histogram<u64> {
    let mut histogram = Histogram::new(3).unwrap();
    for nanos in nanos {
        histogram.record(nanos).unwrap();
    }
    histogram
}

fn percentiles(series: Vec<(String, Histogram<u64>)>) -> Figure {
    figure(&Plot::Percentiles {
        title: "t".to_owned(),
        series,
    })
}

fn timeline(log: bool, points: Vec<(f64, f64)>, marks: Vec<(f64, f64, String)>) -> Figure {
    figure(&Plot::Timeline {
        title: "t".to_owned(),
        label: "operations".to_owned(),
        log,
        series: vec![("a".to_owned(), points)],
        marks,
    })
}

#[test]
fn percentile_axis_depends_on_sample_count() {
    let few = percentiles(vec![("a".to_owned(), latencies(1_000..1_900))]);
    let labels = texts(&few.wide);
    assert!(
        labels.contains(&"99.9") && !labels.contains(&"99.99"),
        "{labels:?}"
    );
    let many = percentiles(vec![("a".to_owned(), latencies(1_000..201_000))]);
    let labels = texts(&many.wide);
    for label in [
        "0", "50", "90", "99", "99.9", "99.99", "99.999", "1 µs", "100 µs",
    ] {
        assert!(labels.contains(&label), "{label} in {labels:?}");
    }
    assert_eq!(many.legend[0].note, "max 201 µs, 200,000 measured");
}

#[test]
fn empty_plot_shows_placeholder() {
    let nothing = percentiles(vec![("a".to_owned(), latencies([]))]);
    assert_eq!(texts(&nothing.wide), ["nothing measured"]);
    let nothing = timeline(true, vec![(0.0, 0.0), (1.0, f64::NAN)], Vec::new());
    assert_eq!(texts(&nothing.narrow), ["nothing measured"]);
    let nothing = figure(&Plot::Bars {
        title: "t".to_owned(),
        label: "l".to_owned(),
        groups: Vec::new(),
    });
    assert_eq!(texts(&nothing.wide), ["nothing measured"]);
}

#[test]
fn non_finite_values_stay_out_of_svg() {
    let points = vec![
        (0.0, f64::INFINITY),
        (1.0, -3.0),
        (2.0, 0.0),
        (f64::NAN, 1.0),
        (3.0, 1e300),
        (4.0, 5e-324),
    ];
    for log in [false, true] {
        let drawn = timeline(log, points.clone(), vec![(f64::NAN, 9.0, "x".to_owned())]);
        for bad in ["NaN", "inf"] {
            assert!(!drawn.wide.contains(bad), "{bad} in {}", drawn.wide);
        }
    }
    let bars = vec![("a".to_owned(), f64::NAN), ("b".to_owned(), f64::INFINITY)];
    let drawn = figure(&Plot::Bars {
        title: "t".to_owned(),
        label: "l".to_owned(),
        groups: vec![("g".to_owned(), bars)],
    });
    assert!(!drawn.wide.contains("NaN") && !drawn.wide.contains("inf"));
}

#[test]
fn downsampling_keeps_peaks() {
    let mut points: Vec<_> = (0..100_000)
        .map(|n| (f64::from(n) / 1000.0, 10.0))
        .collect();
    points[54_321].1 = 1000.0;
    let drawn = timeline(false, points, Vec::new());
    assert!(drawn.wide.len() < 60_000, "{} bytes", drawn.wide.len());
    // Exactly one point reaches the top grid line, at 1000.
    let top = drawn.wide.split("class=\"grid\" d=\"M").skip(1);
    let heights = top.filter_map(|line| line.split([',', ' ']).nth(1));
    let highest = heights
        .map(|y| y.parse::<f64>().unwrap())
        .fold(f64::MAX, f64::min);
    let line = drawn.wide.split("class=\"line").nth(1).unwrap();
    let line = &line[..line.find("/>").unwrap()];
    assert_eq!(
        line.matches(&format!(",{highest:.1} ")).count(),
        1,
        "{highest}"
    );
}

#[test]
fn time_axis_unit_scales_with_duration() {
    let name = |seconds: f64| {
        let drawn = timeline(false, vec![(0.0, 1.0), (seconds, 2.0)], Vec::new());
        let texts = texts(&drawn.wide);
        let name = texts
            .iter()
            .find(|t| matches!(**t, "seconds" | "minutes" | "hours"));
        (*name.unwrap()).to_owned()
    };
    assert_eq!(name(60.0), "seconds");
    assert_eq!(name(1800.0), "minutes");
    assert_eq!(name(86_400.0), "hours");
}

#[test]
fn unlabelled_marks_are_listed() {
    let marks: Vec<_> = (0..40)
        .map(|n| (f64::from(n), f64::from(n) + 0.05, "sync stalled".to_owned()))
        .collect();
    let drawn = timeline(false, vec![(0.0, 1.0), (60.0, 2.0)], marks);
    let labelled = texts(&drawn.narrow)
        .iter()
        .filter(|t| **t == "sync stalled")
        .count();
    assert!((2..12).contains(&labelled), "{labelled}");
    assert_eq!(drawn.narrow.matches("class=\"mark\"").count(), 40);
    assert_eq!((drawn.marks.len(), drawn.marks_total), (40, 40));
    assert_eq!(drawn.marks[1], "1 to 1.05 s: sync stalled");
}

#[test]
fn two_marks_close_together_both_have_a_label() {
    let marks = [(15.0, "compaction"), (17.0, "new leader")];
    let marks = marks.map(|(at, label)| (at, at + 0.1, label.to_owned()));
    let drawn = timeline(false, vec![(0.0, 1.0), (60.0, 2.0)], marks.into());
    let labels = texts(&drawn.wide);
    assert!(labels.contains(&"compaction") && labels.contains(&"new leader"));
}

#[test]
fn series_have_distinct_swatches() {
    let series = (0..24).map(|n| (n.to_string(), latencies([1000 + n])));
    let drawn = percentiles(series.collect());
    let mut swatches: Vec<_> = drawn.legend.iter().map(|key| key.swatch.clone()).collect();
    swatches.sort();
    swatches.dedup();
    assert_eq!(swatches.len(), 24);
}

#[test]
fn dense_marks_are_merged_and_list_is_capped() {
    let marks = (0..3000).map(|n| (f64::from(n), f64::from(n) + 0.1, "stall".to_owned()));
    let drawn = timeline(false, vec![(0.0, 1.0), (3000.0, 2.0)], marks.collect());
    assert!(drawn.narrow.matches("class=\"mark\"").count() < 350);
    assert_eq!((drawn.marks.len(), drawn.marks_total), (201, 3000));
    assert_eq!(drawn.marks[200], "and 2,800 more");
}

#[test]
fn time_axis_extends_to_nearby_tick() {
    let drawn = timeline(false, vec![(0.0, 1.0), (59.9, 2.0)], Vec::new());
    assert!(texts(&drawn.wide).contains(&"60"));
    let drawn = timeline(false, vec![(0.0, 1.0), (57.0, 2.0)], Vec::new());
    assert!(!texts(&drawn.wide).contains(&"60"));
}
