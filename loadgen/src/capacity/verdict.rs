//! The conclusion from the searches, and whether the planned load fits.

use client::plural;
use serde_json::{Value, json};

use super::Args;
use super::run::{AllFound, Found};
use super::workload::Name;
use crate::judge::{Doubt, Verdict};
use crate::model::{Model, NODES_MAX};
use crate::report::{Tone, number, sentence};

pub struct Conclusion {
    pub verdict: Verdict,
    pub tone: Tone,
    pub text: String,
    /// The JSON key `question`.
    pub question: Value,
}

impl Conclusion {
    pub fn of(args: &Args, found: &AllFound) -> Conclusion {
        let (mut sentences, mut caveats, mut question) = (Vec::new(), Vec::new(), Value::Null);
        let cut = found.is_cut.then_some(Doubt::EarlyEnd);
        let mut verdict = cut.map_or(Verdict::Met, Verdict::Inconclusive);
        for one in &found.all {
            let (fits, why) = fits(args, one);
            let says = |subject: &str| match fits.is_met() {
                Some(true) => sentence(&format!("{subject} fits{why}")),
                Some(false) => sentence(&format!("{subject} does not fit. {}", sentence(&why))),
                None => format!("There is no verdict on {subject}. {}", sentence(&why)),
            };
            if args.question.is_some() && one.name == Name::Kubernetes {
                let says = says(&cluster(&args.model()));
                question = answer(&args.model(), one, fits, &says);
                sentences.insert(0, says);
            } else if one.sizing.demand.given || one.over_quota.is_some() {
                sentences.push(says(&format!("the planned {} load", one.name)));
            }
            verdict = verdict.max(fits);
            if !one.searched.steps.is_empty() {
                sentences.push(rate(args, one));
                caveats.extend(caveats_of(args, one));
            }
        }
        if cut.is_some_and(|it| !sentences.concat().to_lowercase().contains(it.text())) {
            caveats.push("The run was ended early.".to_owned());
        }
        let is_limited = found.all.iter().any(|one| one.searched.limit().is_some());
        let is_planned = found.all.iter().all(|one| one.sizing.demand.given);
        let tone = verdict.tone(is_limited && !is_planned || !caveats.is_empty());
        caveats.sort_unstable();
        caveats.dedup();
        let text = [sentences, caveats].concat().join(" ");
        Conclusion {
            verdict,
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

fn caveats_of(args: &Args, one: &Found) -> Vec<String> {
    let mut all = Vec::from_iter(one.sizing.shortfall());
    all.extend(one.sizing.lacks().map(|what| {
        format!("The members have less {what} than the plan advises, so also play the storms.")
    }));
    all.extend(one.unsteady().map(unsteady));
    let failed = one.searched.answer().map_or(0, |it| it.trial.errors());
    all.extend((failed > 0).then(|| format!("{failed} operations failed.")));
    all.extend(match one.has_planned_keys() {
        _ if one.over_quota.is_some() => None,
        true => one.sizing.short_history(),
        false => Some(too_small(args, one.sizing.footprint.keys, one.planned_keys)),
    });
    all
}

/// The verdict on the planned load, with its reason or its headroom. Without a plan, the load is
/// the rate that was found.
fn fits(args: &Args, one: &Found) -> (Verdict, String) {
    let (demand, played) = (one.sizing.demand, one.played.as_ref());
    let is_cluster = args.question.is_some() && one.name == Name::Kubernetes;
    let open = |why: String| (Verdict::Inconclusive(Doubt::Incomplete), why);
    let asked = number::rate(demand.operations_per_second);
    let bound = one.searched.limit().map_or("", |_| "at least ");
    let storms = if is_cluster {
        ", not counting storms"
    } else {
        ""
    };
    let searched = one.searched.verdict(demand.operations_per_second);
    let headroom = match (spare(one) * 100.0).floor() {
        ..0.0 => " as played, but the search showed no headroom".to_owned(),
        percent => format!(" with {bound}{percent}% to spare on its rate{storms}"),
    };
    match (
        &one.over_quota,
        played.map(|it| (it.verdict(), it.deciding())),
    ) {
        (Some(shortage), _) => return (shortage.verdict, shortage.text.clone()),
        (_, Some((verdict, step))) if !verdict.is_within() => return (verdict, step.reason()),
        // The play has tested the rate too, by the same objective.
        (_, Some((Verdict::Met, _))) if args.objective.is_none() && searched != Verdict::Missed => {
            return (Verdict::Met, headroom);
        }
        _ => {}
    }
    // With --keys the user asks for an extrapolation, which says nothing of a cluster's lists.
    let needs_keys = is_cluster || args.plan_keys.is_some() && args.keys.is_none();
    match searched {
        Verdict::Met if needs_keys && !one.has_planned_keys() => {
            open("the run had too few keys".to_owned())
        }
        Verdict::Met if is_cluster && played.is_none() => {
            open(format!("over {NODES_MAX} nodes cannot be played"))
        }
        Verdict::Met => (Verdict::Met, headroom),
        Verdict::Inconclusive(Doubt::FewSamples) => open("the run had too few samples".to_owned()),
        Verdict::Inconclusive(_) => open(format!("the planned {asked} were not tested")),
        verdict => (verdict, format!("{asked} are above the highest rate")),
    }
}

/// The share of the highest rate that the planned one leaves unused.
fn spare(one: &Found) -> f64 {
    let (asked, rate) = (one.sizing.demand.operations_per_second, one.searched.size());
    if rate > 0.0 { 1.0 - asked / rate } else { -1.0 }
}

/// A sentence on the highest rate.
fn rate(args: &Args, one: &Found) -> String {
    let (name, limit) = (one.name, one.searched.limit());
    let objective = String::from(args.objective(name));
    let why = limit.map_or(String::new(), |limit| format!("; {}", limit.text()));
    let doubt = match one.searched.answer() {
        None => return format!("The {name} load met the objective ({objective}) at no rate{why}."),
        Some(step) if !step.attempt.is_full => " in a short trial",
        Some(step) if step.verdict == Verdict::Met => "",
        Some(_) => " in too few operations for that percentile (raise --hold)",
    };
    let bound = limit.map_or("", |_| "at least ");
    let rate = number::rate(one.searched.size());
    format!("The {name} load met the objective ({objective}) with {bound}{rate}{doubt}{why}.")
}

fn answer(model: &Model, one: &Found, verdict: Verdict, says: &str) -> Value {
    let (fits, spare) = (verdict.is_met(), spare(one));
    let has_spare = fits == Some(spare >= 0.0) && !one.searched.steps.is_empty();
    let objectives = one.played.iter().flat_map(|it| &it.shown().objectives);
    let mut all = question_json(model);
    all["fits"] = json!(fits);
    all["answer"] = json!(fits.map(|_| says));
    all["spare"] = json!(has_spare.then_some(spare));
    all["objectives"] = objectives.map(|one| one.json()).collect();
    all
}

/// The JSON key `question`, still without an answer.
pub fn question_json(model: &Model) -> Value {
    json!({
        "nodes": model.nodes, "pods": model.pods, "changes_per_second": model.changes,
        "operations_per_second": model.operations_per_second(),
        "writes_per_second": model.writes_per_second(), "object_bytes": model.bytes(),
        "fits": null, "answer": null, "spare": null, "objectives": [],
    })
}

/// The cluster of `--question`, as the subject of a sentence.
pub fn cluster(model: &Model) -> String {
    format!(
        "a cluster of {} with {} and {} a second",
        plural(number::count(model.nodes as u64), "node"),
        plural(number::count(model.pods as u64), "pod"),
        plural(number::plain(model.changes), "change"),
    )
}
