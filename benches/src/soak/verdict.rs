//! Judges from a day's record alone whether the members returned to calm after each disturbance.
//! Disturbances that overlap are judged together, from the end of the last. Only counts decide: a
//! rule that compares times depends on the host's speed, so its misses are only reported.

use serde::Serialize;

use super::plan::{FLOODS, Kind, flood_start};
use super::record::{
    Call, DEADLINE_S, Day, Disturbance, Episode, Outcome, Series, Span, median, member_name,
};

/// From an election to the first write of each client.
const RESUMPTION_MAX_S: f64 = 1.0;

/// A median may be this many times the one that it is compared with.
const RATIO_MAX: f64 = 2.0;
/// Medians that differ by less than this count as equal, since a timer is no more exact.
const NOISE_MS: f64 = 1.0;
/// A latency keeps rising if each third of the time has this many times that of the third before.
const RISE_MIN: f64 = 1.25;
/// Floods must be level for this part of their time, or a trend cannot be told.
const LEVEL_PART_MIN: f64 = 0.25;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "kebab-case")]
pub enum Rule {
    Survival,
    Refusals,
    Resumption,
    Failures,
    List,
    Pause,
    Medians,
    Flood,
}

impl Rule {
    fn compares_times(self) -> bool {
        matches!(self, Self::Pause | Self::Medians | Self::Flood)
    }
}

#[derive(Clone, Debug, Serialize)]
pub struct Miss {
    pub rule: Rule,
    pub text: String,
}

/// The verdict on one disturbance.
#[derive(Debug, Serialize)]
pub struct Line {
    #[serde(flatten)]
    pub disturbance: Disturbance,
    /// The other disturbances of its episode.
    pub beside: Vec<Kind>,
    pub misses: Vec<Miss>,
    /// The misses of the rules that compare times, which fail no day.
    pub remarks: Vec<Miss>,
}

pub fn judge(day: &Day) -> Vec<Line> {
    let mut lines = Vec::new();
    for (at, episode) in day.episodes.iter().enumerate() {
        // Whatever goes wrong in a calm is charged to the episode before it, or else to the first.
        let next = day.episodes.get(at + 1);
        let from = if at == 0 { 0.0 } else { episode.before.end };
        let until = next.map_or(f64::INFINITY, |it| it.before.end);
        let case = Case::new(day, episode, from..until);
        let shared = case.misses();
        for disturbance in &episode.disturbances {
            let kinds = episode.disturbances.iter().map(|it| it.kind);
            let rise = named(Rule::Flood, case.rise(disturbance));
            let all = shared.iter().cloned().chain(rise);
            let (remarks, misses) = all.partition(|it| it.rule.compares_times());
            lines.push(Line {
                disturbance: disturbance.clone(),
                beside: kinds.filter(|it| *it != disturbance.kind).collect(),
                misses,
                remarks,
            });
        }
    }
    lines
}

fn named(rule: Rule, texts: Vec<String>) -> impl Iterator<Item = Miss> {
    texts.into_iter().map(move |text| Miss { rule, text })
}

/// An episode, and the part of the day that it answers for. Each rule returns what was missed.
struct Case<'a> {
    day: &'a Day,
    episode: &'a Episode,
    span: Span,
    /// The calls that ended in `span`, or were sent in the calm before the episode.
    calls: Vec<&'a Call>,
}

impl<'a> Case<'a> {
    fn new(day: &'a Day, episode: &'a Episode, span: Span) -> Self {
        let is_part =
            |call: &&Call| span.contains(&call.ended) || episode.before.contains(&call.sent);
        Self {
            day,
            episode,
            calls: day.calls.iter().filter(is_part).collect(),
            span,
        }
    }

    fn misses(&self) -> Vec<Miss> {
        let rules = [
            (Rule::Survival, self.deaths()),
            (Rule::Refusals, self.refusals()),
            (Rule::Failures, self.failures()),
            (Rule::Medians, self.slow_medians()),
            (Rule::List, self.dearer_lists()),
        ];
        let all = rules.into_iter();
        let all = all.flat_map(|(rule, texts)| named(rule, texts));
        all.chain(self.late_resumptions()).collect()
    }

    fn of(&self, series: Series) -> impl Iterator<Item = &'a Call> {
        let all = self.calls.iter().copied();
        all.filter(move |it| it.series == series)
    }

    fn successes(&self, series: Series) -> impl Iterator<Item = &'a Call> {
        self.of(series).filter(|it| it.outcome == Outcome::Done)
    }

    fn median_ms(&self, series: Series, sent: &Span) -> Option<f64> {
        let calls = self.of(series).filter(|it| sent.contains(&it.sent));
        median(calls.map(Call::latency_ms))
    }

    fn deaths(&self) -> Vec<String> {
        let own = self
            .day
            .deaths
            .iter()
            .filter(|it| self.span.contains(&it.at));
        own.map(|it| format!("{} at {:.0} s", it.what, it.at))
            .collect()
    }

    /// A refused call could have met its deadline if its client sent a like call after the refusal,
    /// and that succeeded before this deadline.
    fn refusals(&self) -> Vec<String> {
        let of_series = |series: Series| {
            let was_needless = |call: &&Call| {
                let is_proof =
                    |it: &Call| it.sent >= call.ended && it.ended <= call.sent + DEADLINE_S;
                matches!(call.outcome, Outcome::Refused(_))
                    && call.ended >= self.episode.ended
                    && self.successes(series).any(is_proof)
            };
            let refused = Vec::from_iter(self.of(series).filter(was_needless));
            let left_s = |call: &Call| call.sent + DEADLINE_S - call.ended;
            let worst = refused
                .iter()
                .max_by(|a, b| left_s(a).total_cmp(&left_s(b)))?;
            Some(format!(
                "{} {} were refused after the end, with up to {:.1} s left ({})",
                refused.len(),
                series.name(),
                left_s(worst),
                worst.error()?
            ))
        };
        Series::ALL.into_iter().filter_map(of_series).collect()
    }

    fn late_resumptions(&self) -> Vec<Miss> {
        let elections = &self.day.elections;
        let mut misses = Vec::new();
        for elected in elections.iter().filter(|it| self.span.contains(it)) {
            let free = self.unhindered_from(*elected);
            let due = free + RESUMPTION_MAX_S;
            // The next election is judged in this one's place.
            if due > self.span.end || elections.iter().any(|it| it > elected && *it <= due) {
                continue;
            }
            for series in [Series::SmallPuts, Series::LargePuts] {
                let ends = self.successes(series).map(|it| it.ended);
                let first = ends.filter(|it| it >= elected).reduce(f64::min);
                let (rule, what) = match first {
                    Some(first) if first <= due => continue,
                    Some(first) => (Rule::Pause, format!("resumed {:.1} s", first - elected)),
                    None => (Rule::Resumption, "did not resume".to_owned()),
                };
                let name = series.name();
                let text = format!("{name} {what} after the election at {elected:.0} s");
                misses.push(Miss { rule, text });
            }
        }
        misses
    }

    /// The first time from `elected` on after which no disturbance holds up the steady clients for
    /// a second. The absence of an earlier leader holds them up only if that is their own member.
    fn unhindered_from(&self, elected: f64) -> f64 {
        let (episode, mut free) = (self.episode, elected);
        let hinders = |it: &&Disturbance| {
            !it.kind.ends_leadership() || it.member == Some(episode.home) || it.span.start > elected
        };
        let mut spans = Vec::from_iter(
            episode
                .disturbances
                .iter()
                .filter(hinders)
                .map(|it| &it.span),
        );
        spans.sort_by(|a, b| a.start.total_cmp(&b.start));
        for span in spans {
            if span.start < free + RESUMPTION_MAX_S {
                free = free.max(span.end);
            }
        }
        free
    }

    fn failures(&self) -> Vec<String> {
        let calm = self.episode.after.start..self.span.end;
        let of_series = |series: Series| {
            let late = self.of(series).filter(|it| calm.contains(&it.ended));
            let errors = Vec::from_iter(late.filter_map(Call::error));
            let (first, name) = (errors.first()?, series.name());
            Some(format!(
                "{} {name} failed in the calm ({first})",
                errors.len()
            ))
        };
        let seconds = self.day.played.iter().filter(|it| lies_in(&it.span, &calm));
        let failed: u64 = seconds.map(|it| it.failed).sum();
        let played =
            (failed > 0).then(|| format!("{failed} calls of Kubernetes failed in the calm"));
        let steady = Series::ALL.into_iter().filter_map(of_series);
        steady.chain(played).collect()
    }

    fn slow_medians(&self) -> Vec<String> {
        let calms = [&self.episode.before, &self.episode.after];
        let steady = Series::ALL.map(|of| (of.name(), calms.map(|it| self.median_ms(of, it))));
        let played = calms.map(|calm| {
            let seconds = self.day.played.iter().filter(|it| lies_in(&it.span, calm));
            median(seconds.filter_map(|it| Some(it.writes_ms?[0])))
        });
        let compare = |(name, [before, after]): (&str, [Option<f64>; 2])| {
            let (before, after) = (before?, after?);
            is_far_above(after, before)
                .then(|| format!("the median of {name} is {after:.1} ms, and was {before:.1}"))
        };
        let all = steady.into_iter().chain([("Kubernetes' writes", played)]);
        let mut texts = Vec::from_iter(all.filter_map(compare));
        if let Some(last) = texts.last_mut()
            && let [Some(before), Some(after)] = calms.map(|it| self.steal_percent(it))
            && before + after > 0
        {
            *last += &format!(" (steal time is {after}% of the CPUs, and was {before}%)");
        }
        texts
    }

    fn steal_percent(&self, span: &Span) -> Option<u64> {
        let samples = self.day.samples.iter().filter(|it| span.contains(&it.at));
        let mut ticks = samples.filter_map(|it| it.cpu);
        let (first, last) = (ticks.next()?, ticks.next_back()?);
        (100 * last.stolen.checked_sub(first.stolen)?).checked_div(last.all.checked_sub(first.all)?)
    }

    fn dearer_lists(&self) -> Vec<String> {
        let episode = self.episode;
        let of_member = |member: usize| {
            let (before, after) = (&episode.lists_before[member], &episode.lists_after[member]);
            let name = member_name(member);
            if let Some(why) = after.first.error.as_ref().or(after.last().error.as_ref()) {
                return Some(format!("a list at {name} failed ({why})"));
            }
            let list = match self.has_lost_cache(member) {
                true => after.last(),
                false => &after.first,
            };
            (list.read_bytes > before.read_bytes + list.slack_bytes()).then(|| {
                let [bytes, now, earlier] =
                    [list.bytes, list.read_bytes, before.read_bytes].map(|it| it / 1_000_000);
                format!(
                    "a list of {bytes} MB at {name} read {now} MB from the device, \
                     and {earlier} before"
                )
            })
        };
        (0..episode.lists_after.len())
            .filter_map(of_member)
            .collect()
    }

    /// No member keeps its cache through its process's end, or beside a hog. Such a member gets one
    /// list to fill its cache again.
    fn has_lost_cache(&self, member: usize) -> bool {
        let takes_cache = |it: &Disturbance| {
            matches!(it.kind, Kind::KilledLeader | Kind::MemoryHog) && it.member == Some(member)
        };
        let mut deaths = self.day.deaths.iter();
        self.episode.disturbances.iter().any(takes_cache)
            || deaths.any(|it| it.member == member && self.span.contains(&it.at))
    }

    fn rise(&self, floods: &Disturbance) -> Vec<String> {
        let Some(level) = self.level_part(floods) else {
            return Vec::new();
        };
        let at = |thirds: f64| level.start + length(&level) * thirds / 3.0;
        let of_series = |series: Series| {
            let [a, b, c] =
                [0.0, 1.0, 2.0].map(|it| self.median_ms(series, &(at(it)..at(it + 1.0))));
            let (a, b, c, name) = (a?, b?, c?, series.name());
            (b > RISE_MIN * a && c > RISE_MIN * b && is_far_above(c, a))
                .then(|| format!("the median of {name} rose from {a:.0} over {b:.0} to {c:.0} ms"))
        };
        let small = [Series::SmallPuts, Series::SmallGets].into_iter();
        small.filter_map(of_series).collect()
    }

    /// The longest time in which all floods run, and no other disturbance begins or ends. A killed
    /// member is down, starts and catches up within its disturbance, so that is never level.
    fn level_part(&self, floods: &Disturbance) -> Option<Span> {
        let span = (floods.kind == Kind::Floods).then_some(&floods.span)?;
        let full = span.start + length(span) * flood_start(FLOODS - 1)..span.end;
        let spans = self.episode.disturbances.iter().map(|it| &it.span);
        let changes = spans.flat_map(|it| [it.start, it.end]);
        let mut cuts = Vec::from_iter(changes.filter(|it| full.contains(it)));
        cuts.extend([full.start, full.end]);
        cuts.sort_by(f64::total_cmp);
        let parts = cuts.windows(2).map(|it| it[0]..it[1]);
        let is_level = |part: &Span| {
            let mut others = self.episode.disturbances.iter();
            !others.any(|it| it.kind == Kind::KilledLeader && lies_in(part, &it.span))
        };
        let longest = parts
            .filter(is_level)
            .max_by(|a, b| length(a).total_cmp(&length(b)));
        longest.filter(|it| length(it) >= LEVEL_PART_MIN * length(span))
    }
}

fn is_far_above(later_ms: f64, earlier_ms: f64) -> bool {
    later_ms > RATIO_MAX * earlier_ms && later_ms > earlier_ms + NOISE_MS
}

fn lies_in(inner: &Span, outer: &Span) -> bool {
    outer.start <= inner.start && inner.end <= outer.end
}

fn length(span: &Span) -> f64 {
    span.end - span.start
}

#[cfg(test)]
mod tests;
