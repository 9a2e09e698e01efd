//! Writer for the Prometheus text format: help, type and samples of each metric.
//!
//! No crate gives etcd's text: `prometheus` 0.14 refuses a metric without samples, and
//! `prometheus-client` 0.26 writes small `le` labels with an exponent.

use std::fmt::{Display, Write};

use super::cell::Snapshot;

#[derive(Debug, Default)]
pub struct Page {
    text: String,
}

impl Page {
    pub fn counter(&mut self, name: &str, help: &str, value: u64) {
        self.head(name, help, "counter");
        self.sample(name, &[], value);
    }

    pub fn gauge(&mut self, name: &str, help: &str, value: impl Display) {
        self.head(name, help, "gauge");
        self.sample(name, &[], value);
    }

    pub fn labelled_gauge(
        &mut self,
        name: &str,
        help: &str,
        labels: &[(&str, &str)],
        value: impl Display,
    ) {
        self.head(name, help, "gauge");
        self.sample(name, labels, value);
    }

    pub fn histogram(&mut self, name: &str, help: &str, content: &Snapshot) {
        self.head(name, help, "histogram");
        self.buckets(name, &[], content);
    }

    /// The samples of a histogram with one set of labels.
    pub fn buckets(&mut self, name: &str, labels: &[(&str, &str)], content: &Snapshot) {
        self.buckets_of(
            name,
            labels,
            content.bounds,
            &content.counts,
            content.sum_ns,
        );
    }

    /// Like [`Page::buckets`], for any number of bounds. `counts` has one more element, for `+Inf`.
    pub fn buckets_of(
        &mut self,
        name: &str,
        labels: &[(&str, &str)],
        bounds_ns: &[u64],
        counts: &[u64],
        sum_ns: u64,
    ) {
        // The name states the unit. Values other than durations are written as they are.
        let show: fn(u64) -> String = match name.rsplit('_').next() {
            Some("seconds") => seconds,
            Some("milliseconds") => |ns| (ns as f64 / 1e6).to_string(),
            _ => |value| value.to_string(),
        };
        let bucket = format!("{name}_bucket");
        let mut below: u64 = 0;
        for (bound_ns, count) in bounds_ns.iter().zip(counts) {
            below += count;
            let bound = show(*bound_ns);
            self.sample(&bucket, &[labels, &[("le", &bound)]].concat(), below);
        }
        let all: u64 = counts.iter().sum();
        self.sample(&bucket, &[labels, &[("le", "+Inf")]].concat(), all);
        self.sample(&format!("{name}_sum"), labels, show(sum_ns));
        self.sample(&format!("{name}_count"), labels, all);
    }

    /// Begins a metric: `kind` is counter, gauge or histogram. Its samples follow.
    pub fn head(&mut self, name: &str, help: &str, kind: &str) {
        let help = help.trim().replace('\\', "\\\\").replace('\n', " ");
        let _ = writeln!(self.text, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    pub fn sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        self.text.push_str(name);
        let mut separator = '{';
        for (label, text) in labels {
            let text = text
                .replace('\\', "\\\\")
                .replace('"', "\\\"")
                .replace('\n', "\\n");
            let _ = write!(self.text, "{separator}{label}=\"{text}\"");
            separator = ',';
        }
        if !labels.is_empty() {
            self.text.push('}');
        }
        let _ = writeln!(self.text, " {value}");
    }

    pub fn finish(self) -> String {
        self.text
    }
}

/// Nanoseconds as seconds, exactly and without an exponent: `0.001`, `8.192`.
pub fn seconds(ns: u64) -> String {
    let (whole, part) = (ns / 1_000_000_000, ns % 1_000_000_000);
    match part {
        0 => whole.to_string(),
        _ => format!("{whole}.{part:09}")
            .trim_end_matches('0')
            .to_owned(),
    }
}
