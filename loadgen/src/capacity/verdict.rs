//! Judges the searches: the conclusion, the answer to `--question`, and the exit code.

use serde_json::{Value, json};

use super::Args;
use super::run::{AllFound, Found};
use super::trial::Limit;
use super::workload::Name;
use crate::model::Model;
use crate::report::{Tone, number};

pub struct Verdict {
    /// Whether every search found a rate and the cluster, if any, fits. `None` if that is open.
    pub is_met: Option<bool>,
    pub tone: Tone,
    pub text: String,
    /// The JSON key `question`.
    pub question: Value,
}

impl Verdict {
    pub fn of(args: &Args, found: &AllFound) -> Verdict {
        let (mut sentences, mut caveats, mut question) = (Vec::new(), Vec::new(), Value::Null);
        let mut results = Vec::new();
        for one in &found.all {
            let (mut is_met, sentence) = rate(args, one);
            let over_quota = one.sizing.over_quota(found.quota_bytes);
            if let Some(model) = args.question.filter(|_| one.name == Name::Kubernetes) {
                question = answer(&model, one, is_met, over_quota.is_some());
                is_met = question["fits"].as_bool();
                sentences.extend(question["answer"].as_str().map(str::to_owned));
            }
            results.push(is_met);
            sentences.push(sentence);
            let could_fit = over_quota.is_none() && !one.searched.steps.is_empty();
            caveats.extend(over_quota.into_iter().chain(one.sizing.shortfall()));
            caveats.extend(one.unsteady().map(unsteady));
            let failed = one.searched.answer().filter(|trial| trial.errors() > 0);
            caveats.extend(failed.map(|it| format!("{} operations failed.", it.errors())));
            if could_fit && !one.has_planned_keys() {
                caveats.push(too_small(args, one.sizing.footprint.keys, one.planned_keys));
            } else if could_fit {
                caveats.extend(one.sizing.short_history());
            }
        }
        let is_limited = found.all.iter().any(|one| one.searched.limit.is_some());
        let (is_met, tone) = if results.contains(&Some(false)) {
            (Some(false), Tone::Bad)
        } else if found.is_cut || results.contains(&None) {
            sentences.insert(0, "No verdict.".to_owned());
            (None, Tone::Fair)
        } else if is_limited || !caveats.is_empty() {
            (Some(true), Tone::Fair)
        } else {
            (Some(true), Tone::Good)
        };
        let mut text = sentences.join(" ");
        for caveat in caveats {
            if !text.contains(&caveat) {
                text = format!("{text} {caveat}");
            }
        }
        Verdict {
            is_met,
            tone,
            text,
            question,
        }
    }
}

pub fn unsteady(why: &str) -> String {
    format!("The store was not in a steady state: {why}.")
}

pub fn too_small(args: &Args, keys: u64, planned: u64) -> String {
    let [keys, planned] = [keys, planned].map(number::count);
    let advice = args.keys.map_or("raise the quota", |_| "leave out --keys");
    format!("The store held only {keys} of the planned {planned} keys; {advice}.")
}

/// Whether the search found a rate, and a sentence on it.
fn rate(args: &Args, one: &Found) -> (Option<bool>, String) {
    let (name, objective, limit) = (one.name, args.objective.text(), one.searched.limit);
    let why = limit.map_or(String::new(), |limit| format!("; {}", limit.text()));
    let Some(trial) = one.searched.answer() else {
        let text = match one.searched.steps.is_empty() {
            true => format!("No trial of {name} was completed{why}."),
            false => format!("No rate of {name} met {objective}{why}."),
        };
        return (limit.is_none().then_some(false), text);
    };
    let doubt = if limit == Some(Limit::EarlyEnd) {
        " in a short trial"
    } else if trial.operations() < args.objective.samples_min() {
        " in too few operations for that percentile (raise --hold)"
    } else {
        ""
    };
    let (bound, rate) = (limit.map_or("", |_| "at least "), number::rate(trial.rate));
    let text = format!("For {name}, {bound}{rate} met {objective}{doubt}{why}.");
    (doubt.is_empty().then_some(true), text)
}

fn answer(model: &Model, one: &Found, has_rate: Option<bool>, is_over_quota: bool) -> Value {
    let (asked, rate) = (one.sizing.demand.operations_per_second, one.searched.rate());
    let spare = if rate > 0.0 { 1.0 - asked / rate } else { -1.0 };
    let fits = match one.searched.limit {
        _ if is_over_quota => Some(false),
        limit if spare < 0.0 => limit.is_none().then_some(false),
        _ => has_rate.filter(|_| one.has_planned_keys()),
    };
    let (nodes, pods, changes) = (model.nodes, model.pods, number::plain(model.changes));
    let cluster = format!("{nodes} nodes, {pods} pods, {changes} changes a second");
    let bound = one.searched.limit.map_or("", |_| "at least ");
    let percent = (spare * 100.0).floor();
    let answer = fits.map(|fits| match fits {
        true => format!("{cluster}: fits with {bound}{percent}% to spare."),
        false => format!("{cluster}: does not fit."),
    });
    json!({
        "nodes": nodes, "pods": pods, "changes_per_second": model.changes,
        "operations_per_second": asked, "writes_per_second": model.writes_per_second(),
        "object_bytes": model.bytes(), "fits": fits, "answer": answer,
        "spare": (fits.is_some() && !is_over_quota).then_some(spare),
    })
}
