//! Shows a plan's answers, and makes the report of a `--question` that no cluster has checked.

use serde_json::{Value, json};

use super::Args;
use super::answer::{Answer, Topic};
use super::demand::Demand;
use super::sizing::Sizing;
use super::verdict;
use crate::report::number::{self, Unit};
use crate::report::{Part, Report, Table, Tone};
use crate::shape::{Product, Shape};

/// The model's plan for the cluster of `--question`, on three members of Stoa.
pub fn of_question(args: &Args) -> Sizing {
    Sizing::unmeasured(
        Shape::default(),
        Demand::of_question(&args.model(), args.plan_history),
    )
}

/// A sentence on what each member needs for the cluster of `--question`.
pub fn needs(args: &Args, sizing: &Sizing) -> String {
    let value = |key| sizing.value(key).expect("a cluster's plan has it");
    let [memory, quota, disk] =
        ["memory_bytes", "quota_bytes", "disk_bytes"].map(|key| Unit::Bytes.show(value(key)));
    format!(
        "For {}, each member of Stoa needs an estimated {memory} of memory, {} cores, a quota of \
         {quota} and {disk} of disk space.",
        verdict::cluster(&args.model()),
        value("cores"),
    )
}

pub fn report(args: &Args, sizing: &Sizing) -> Report {
    let (model, mut answers) = (args.model(), sizing.answers());
    answers.retain(|(_, answer)| answer.value.is_some());
    let mut parts = vec![load(sizing), Part::Table(table(&answers))];
    parts.extend(reasons(&answers));
    let check = format!(
        "No server was asked. To check these figures, run `stoa-loadgen disk --dir DIR --server \
         stoa --require {} --pod-bytes {}` on each host, and ask again with a cluster's \
         --endpoints.",
        model.nodes, model.sizes.pod
    );
    let question = verdict::question_json(&model);
    let report = Report {
        command: "capacity",
        title: format!("Estimate for {} nodes", number::count(model.nodes as u64)),
        verdict: Some((Tone::Open, format!("{} {check}", needs(args, sizing)))),
        facts: Vec::new(),
        parts,
        json: json!({
            "searches": [{ "workload": "kubernetes", "steps": [], "plan": json(sizing) }],
            "question": question, "verdict": "inconclusive", "met": false, "server": null,
        }),
    };
    args.inputs.add_to(report)
}

/// What the plan is for.
pub fn load(sizing: &Sizing) -> Part {
    let demand = &sizing.demand;
    Part::Text(format!(
        "For {} with {} operations a second{}, {} keys and {} s of history.",
        if sizing.product() == Product::Etcd {
            "etcd"
        } else {
            "Stoa"
        },
        number::plain(demand.operations_per_second),
        if demand.given {
            ""
        } else {
            " (the highest rate; see --plan-rate)"
        },
        number::plain(demand.keys),
        number::plain(demand.history_seconds),
    ))
}

pub fn table(answers: &[(&Topic, Answer)]) -> Table {
    let row = |(topic, answer): &(&Topic, Answer)| {
        let value = answer.value.map(|value| topic.unit.show(value));
        let value = number::at_least(answer.at_least, value.as_deref().unwrap_or("–"));
        [topic.name.to_owned(), value, answer.basis.to_owned()]
    };
    Table::new(
        "Answers",
        ["question", "answer", "basis"],
        answers.iter().map(row),
    )
}

/// What each answer comes from, or why there is none.
pub fn reasons(answers: &[(&Topic, Answer)]) -> Vec<Part> {
    let reason = |(topic, answer): &(&Topic, Answer)| {
        Part::Text(format!("{}: {}.", topic.name, answer.from))
    };
    answers.iter().map(reason).collect()
}

/// The JSON key `plan`.
pub fn json(sizing: &Sizing) -> Value {
    let mut plan = json!({ "demand": sizing.demand });
    for (topic, answer) in sizing.answers() {
        plan[topic.key] = json!(answer);
    }
    plan
}
