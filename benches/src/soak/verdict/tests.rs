//! Each rule on made-up days that miss it, and on lookalikes that do not.

use procfs::{FromReadSI, KernelStats, current_system_info};

use super::*;
use crate::soak::record::{CpuTicks, Death, List, Lists, PlayedSecond, Sample};

const HOME: usize = 0;
const LEADER: usize = 1;

/// A day of 100 s whose disturbances lie between 10 and 50 s. Each series has a call of 2 ms every
/// 0.1 s, and no list reads from the device.
fn day(disturbances: &[(Kind, Span)]) -> Day {
    let call = |series, tenths: u32| Call {
        series,
        sent: f64::from(tenths) / 10.0,
        ended: f64::from(tenths) / 10.0 + 0.002,
        outcome: Outcome::Done,
    };
    let second = |at: u32| PlayedSecond {
        span: f64::from(at)..f64::from(at + 1),
        writes_ms: Some([2.0, 9.0]),
        failed: 0,
    };
    Day {
        episodes: vec![episode(disturbances)],
        calls: Vec::from_iter((0..1000).flat_map(|at| Series::ALL.map(|of| call(of, at)))),
        played: (0..100).map(second).collect(),
        ..Day::default()
    }
}

fn episode(disturbances: &[(Kind, Span)]) -> Episode {
    let disturbance = |(kind, span): &(Kind, Span)| Disturbance {
        kind: *kind,
        member: Some(LEADER),
        span: span.clone(),
        moved_bytes: 0,
    };
    let began = disturbances[0].1.start;
    let ended = disturbances.iter().map(|it| it.1.end).fold(0.0, f64::max);
    Episode {
        home: HOME,
        before: began - 5.0..began,
        disturbances: disturbances.iter().map(disturbance).collect(),
        ended,
        after: ended + 10.0..ended + 20.0,
        lists_before: [0; 3].map(list),
        lists_after: [0; 3].map(|it| lists(it, None)),
    }
}

fn list(read_mb: u64) -> List {
    List {
        bytes: 400_000_000,
        read_bytes: read_mb * 1_000_000,
        ..List::default()
    }
}

fn lists(first_mb: u64, second_mb: Option<u64>) -> Lists {
    Lists {
        first: list(first_mb),
        second: second_mb.map(list),
    }
}

fn change(day: &mut Day, series: Series, sent: Span, change: impl Fn(&mut Call)) {
    let is_meant = |it: &&mut Call| it.series == series && sent.contains(&it.sent);
    day.calls.iter_mut().filter(is_meant).for_each(change);
}

fn refuse_at(ended: f64) -> impl Fn(&mut Call) {
    move |call| (call.ended, call.outcome) = (ended, Outcome::Refused("busy".to_owned()))
}

fn take_ms(ms: impl Fn(f64) -> f64) -> impl Fn(&mut Call) {
    move |call| call.ended = call.sent + ms(call.sent) / 1e3
}

/// The rules that each line has missed, with those that are only reported.
fn missed(day: &Day) -> Vec<Vec<Rule>> {
    let rules = |line: Line| {
        let all = line.misses.iter().chain(&line.remarks);
        all.map(|it| it.rule).collect()
    };
    judge(day).into_iter().map(rules).collect()
}

#[track_caller]
fn assert_calm(day: &Day) {
    assert!(missed(day).concat().is_empty(), "{:?}", judge(day));
}

#[test]
fn refusal_counts_after_the_end_and_with_time_left() {
    let stall = |sent: Span, refused_at| {
        let mut day = day(&[(Kind::StalledDisk, 10.0..14.0)]);
        change(&mut day, Series::LargePuts, sent, refuse_at(refused_at));
        day
    };
    let bad = stall(11.0..11.45, 14.02);
    assert_eq!(missed(&bad), [[Rule::Refusals]]);
    let text = "5 large puts were refused after the end, with up to 2.4 s left (busy)";
    assert_eq!(judge(&bad)[0].misses[0].text, text);
    assert_calm(&stall(11.0..11.45, 13.9));
    assert_calm(&stall(10.0..10.05, 14.95));

    // A backlog that outlasts the deadline justifies the refusal.
    let mut backlog = stall(11.0..11.45, 14.05);
    change(&mut backlog, Series::LargePuts, 14.0..17.0, |it| {
        it.ended = 17.0
    });
    assert_calm(&backlog);
}

#[test]
fn overlapping_disturbances_are_judged_from_the_last_end() {
    let both = |refused_at: f64| {
        let mut day = day(&[(Kind::SlowCpu, 10.0..30.0), (Kind::StalledDisk, 12.0..16.0)]);
        let sent = refused_at - 2.0..refused_at - 1.0;
        change(&mut day, Series::SmallPuts, sent, refuse_at(refused_at));
        day
    };
    assert_calm(&both(16.5));
    assert_eq!(missed(&both(30.5)), [[Rule::Refusals]; 2]);
    assert_eq!(judge(&both(30.5))[0].beside, [Kind::StalledDisk]);
}

#[test]
fn each_client_writes_within_a_second_of_an_election() {
    let silent = |others: &[(Kind, Span)], resumed: f64| {
        let mut day = day(&[&[(Kind::SilentLeader, 10.0..20.0)], others].concat());
        day.elections.push(13.5);
        change(&mut day, Series::LargePuts, 10.0..resumed, |it| {
            it.ended = resumed
        });
        day
    };
    assert_calm(&silent(&[], 14.4));
    assert_eq!(missed(&silent(&[], 14.7)), [[Rule::Pause]]);

    let stall = [(Kind::StalledDisk, 14.0..18.0)];
    assert_calm(&silent(&stall, 18.9));
    assert_eq!(missed(&silent(&stall, 19.2)), [[Rule::Pause]; 2]);
    let later = [(Kind::StalledDisk, 15.0..18.0)];
    assert_eq!(missed(&silent(&later, 14.7)), [[Rule::Pause]; 2]);

    let mut never = silent(&[], 14.4);
    never
        .calls
        .retain(|it| it.series != Series::LargePuts || it.ended < 13.0);
    assert_eq!(judge(&never)[0].misses[0].rule, Rule::Resumption);

    let mut twice = silent(&[], 15.0);
    twice.elections.push(14.2);
    assert_calm(&twice);

    let mut at_home = silent(&[], 20.5);
    at_home.episodes[0].home = LEADER;
    assert_calm(&at_home);
}

#[test]
fn no_call_fails_from_ten_seconds_after_the_end_until_the_next_episode() {
    let failing = |sent: f64| {
        let mut day = day(&[(Kind::NarrowLink, 10.0..20.0)]);
        day.episodes.push(episode(&[(Kind::Relists, 60.0..70.0)]));
        change(&mut day, Series::SmallGets, sent..sent + 0.05, |it| {
            (it.ended, it.outcome) = (it.sent + 5.0, Outcome::Unanswered("late".to_owned()));
        });
        day
    };
    assert_calm(&failing(24.0));
    assert_eq!(missed(&failing(26.0)), [vec![Rule::Failures], vec![]]);
    assert_eq!(missed(&failing(54.0)), [vec![Rule::Failures], vec![]]);
    assert_calm(&failing(58.0));
    assert_eq!(missed(&failing(90.0)), [vec![], vec![Rule::Failures]]);

    let mut played = failing(24.0);
    played.played[29].failed = 1;
    assert_calm(&played);
    played.played[30].failed = 1;
    assert_eq!(missed(&played), [vec![Rule::Failures], vec![]]);
}

#[test]
fn medians_return_to_within_twice_those_before() {
    let slow = |before_ms: f64, after_ms: f64, until: f64| {
        let mut day = day(&[(Kind::SlowCpu, 10.0..20.0)]);
        change(
            &mut day,
            Series::SmallPuts,
            0.0..100.0,
            take_ms(|_| before_ms),
        );
        change(
            &mut day,
            Series::SmallPuts,
            10.0..until,
            take_ms(|_| after_ms),
        );
        day
    };
    assert_calm(&slow(2.0, 3.9, 100.0));
    assert_eq!(missed(&slow(2.0, 4.1, 100.0)), [[Rule::Medians]]);
    assert_calm(&slow(2.0, 900.0, 33.0));
    assert_calm(&slow(0.2, 0.9, 100.0));

    let mut played = slow(2.0, 2.0, 100.0);
    for second in &mut played.played[10..] {
        second.writes_ms = Some([5.0, 9.0]);
    }
    assert_eq!(missed(&played), [[Rule::Medians]]);
}

#[test]
fn list_reads_no_more_than_before() {
    let listed = |kind, member: usize, before_mb, after| {
        let mut day = day(&[(kind, 10.0..20.0)]);
        day.episodes[0].lists_before[member] = list(before_mb);
        day.episodes[0].lists_after[member] = after;
        day
    };
    let refilled = || lists(756, Some(0));
    assert_eq!(
        missed(&listed(Kind::Update, 2, 0, refilled())),
        [[Rule::List]]
    );
    assert_calm(&listed(Kind::Update, 2, 0, lists(19, None)));
    assert_calm(&listed(Kind::Update, 2, 750, refilled()));
    for kind in [Kind::KilledLeader, Kind::MemoryHog] {
        assert_calm(&listed(kind, LEADER, 0, refilled()));
        assert_eq!(missed(&listed(kind, HOME, 0, refilled())), [[Rule::List]]);
        let cold = lists(756, Some(300));
        assert_eq!(missed(&listed(kind, LEADER, 0, cold)), [[Rule::List]]);
    }
    let mut failed = lists(0, Some(0));
    failed.first.error = Some("no memory".to_owned());
    assert_eq!(missed(&listed(Kind::Update, 2, 0, failed)), [[Rule::List]]);
}

#[test]
fn latency_beside_floods_may_be_high_but_not_keep_rising() {
    let flooded = |others: &[(Kind, Span)], ms: fn(f64) -> f64| {
        let mut day = day(&[&[(Kind::Floods, 10.0..50.0)], others].concat());
        change(&mut day, Series::SmallPuts, 10.0..50.0, take_ms(ms));
        day
    };
    let rising = |at: f64| 10.0 * (at / 8.0).exp2();
    assert_eq!(missed(&flooded(&[], rising)), [[Rule::Flood]]);
    assert_calm(&flooded(&[], |_| 400.0));
    // The latency rises while floods join, and then levels off.
    assert_calm(&flooded(&[], |at| 20.0 * (at.min(25.0) - 9.0)));

    let steps = |at: f64| 100.0 * (1.0 + f64::from(at > 33.0) + f64::from(at > 42.0));
    assert_eq!(missed(&flooded(&[], steps)), [[Rule::Flood]]);
    let causes = [(Kind::SlowCpu, 33.0..50.0), (Kind::Relists, 42.0..50.0)];
    assert_calm(&flooded(&causes, steps));

    // A killed member is down, then starts, and then catches up. The time before that is judged.
    let killed = [(Kind::KilledLeader, 37.0..50.0)];
    let from_kill = |at: f64| 10.0 * ((at - 37.0).max(0.0) / 4.0).exp2();
    assert_calm(&flooded(&killed, from_kill));
    let until_kill = |at: f64| 10.0 * (at.min(37.0) / 4.0).exp2();
    assert!(missed(&flooded(&killed, until_kill))[0].contains(&Rule::Flood));
}

#[test]
fn death_is_a_miss_of_its_episode() {
    let mut day = day(&[(Kind::MemoryHog, 10.0..30.0)]);
    day.episodes.push(episode(&[(Kind::Relists, 60.0..70.0)]));
    assert_calm(&day);
    day.deaths.push(Death {
        at: 25.0,
        member: LEADER,
        what: "m2 was killed".to_owned(),
    });
    assert_eq!(missed(&day), [vec![Rule::Survival], vec![]]);
}

#[test]
fn remark_on_a_median_names_the_steal_time() {
    let with_steal = |before: u32, after: u32| {
        let mut day = day(&[(Kind::Update, 10.0..20.0)]);
        day.samples = Vec::from_iter((0..100).map(|at: u32| {
            let stolen = before * at.min(20) + after * at.saturating_sub(20);
            let (user, idle, guest) = (50 * at, 150 * at - stolen, 40 * at);
            let stat = format!("cpu  {user} 0 0 {idle} 0 0 0 {stolen} {guest} 0\n");
            let stat = stat + "ctxt 1\nbtime 1\nprocesses 1\n";
            let stats = KernelStats::from_read(stat.as_bytes(), current_system_info()).unwrap();
            Sample {
                at: at.into(),
                members: Default::default(),
                cpu: CpuTicks::of(&stats.total),
            }
        }));
        assert_calm(&day);
        change(&mut day, Series::SmallPuts, 20.0..100.0, take_ms(|_| 5.0));
        assert_eq!(missed(&day), [[Rule::Medians]]);
        judge(&day)[0].remarks[0].text.clone()
    };
    let miss = "the median of small puts is 5.0 ms, and was 2.0";
    assert_eq!(with_steal(0, 0), miss);
    let steal = "(steal time is 20% of the CPUs, and was 1%)";
    assert_eq!(with_steal(2, 40), format!("{miss} {steal}"));
}

#[test]
fn host_that_slows_down_fails_no_day() {
    let mut day = day(&[(Kind::Floods, 10.0..50.0)]);
    day.elections.push(60.0);
    for series in Series::ALL {
        let slower = take_ms(|at| (10.0 * (at / 8.0).exp2()).min(2000.0));
        change(&mut day, series, 10.0..100.0, slower);
    }
    let line = judge(&day).remove(0);
    assert!(line.misses.is_empty(), "{line:?}");
    for rule in [Rule::Medians, Rule::Flood] {
        assert!(line.remarks.iter().any(|it| it.rule == rule), "{line:?}");
    }
}
