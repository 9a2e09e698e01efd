//! What goes wrong while a cut has paused etcd's writes.

use std::os::unix::process::CommandExt;

use engine::request::migration::{Action, Step};
use prost::Message;

use super::*;

/// A cut that has raised its alarm, and cannot read etcd's revision until it is released.
struct HeldCut {
    process: Process,
    is_released: Arc<AtomicBool>,
}

impl HeldCut {
    fn start(it: &Migration, on_hangup: libc::sighandler_t) -> Self {
        let (has_raised, is_released) = (AtomicBool::new(false), Arc::new(AtomicBool::new(false)));
        let passes = is_released.clone();
        let etcd = relay(&it.etcd[0], move |seen| {
            let Seen::Request(message) = seen else {
                return Fate::Pass;
            };
            has_raised.fetch_or(raises_alarm(message), SeqCst);
            let is_read = pb::RangeRequest::decode(message).is_ok_and(|it| it.count_only);
            match is_read && has_raised.load(SeqCst) && !passes.load(SeqCst) {
                true => Fate::Close,
                false => Fate::Pass,
            }
        });
        let mut cut = it.command(&CUT).unwrap();
        // SAFETY: `signal` may be called between fork and exec.
        unsafe {
            cut.args(["--endpoints", &etcd]).pre_exec(move || {
                libc::signal(libc::SIGHUP, on_hangup);
                Ok(())
            })
        };
        let process = Process::spawn(&mut cut, &it.etcd[0].home().join(&etcd)).unwrap();
        wait::until(|| !takes_writes(&it.etcd[0]));
        Self {
            process,
            is_released,
        }
    }

    fn release(mut self) -> std::io::Result<String> {
        self.is_released.store(true, SeqCst);
        outcome(&mut self.process)
    }
}

fn raises_alarm(message: &[u8]) -> bool {
    pb::AlarmRequest::decode(message).is_ok_and(|it| (it.action, it.alarm) == (1, 2))
}

#[test]
#[ignore = "tests/run compat"]
fn every_stop_signal_lets_etcd_go_on_but_an_ignored_hangup_stops_nothing() {
    let it = with_standby(1);
    for signal in [libc::SIGHUP, libc::SIGQUIT, libc::SIGTERM, libc::SIGINT] {
        let mut cut = HeldCut::start(&it, libc::SIG_DFL).process;
        cut.signal(signal).unwrap();
        cut.signal(signal).unwrap();
        fails(outcome(&mut cut), "interrupted; etcd takes writes");
        assert!(takes_writes(&it.etcd[0]) && !takes_writes(&it.stoa[0]));
    }
    let cut = HeldCut::start(&it, libc::SIG_IGN);
    for signal in [libc::SIGHUP, libc::SIGTSTP, libc::SIGUSR1] {
        cut.process.signal(signal).unwrap();
    }
    cut.release().unwrap();
    assert!(takes_writes(&it.stoa[0]) && !takes_writes(&it.etcd[0]));
}

#[test]
#[ignore = "tests/run compat"]
fn etcd_goes_on_if_the_standby_dies() {
    let mut it = with_standby(1);
    let mut cut = HeldCut::start(&it, libc::SIG_DFL).process;
    it.stoa[0].kill();
    cut.signal(libc::SIGTERM).unwrap();
    fails(outcome(&mut cut), "etcd takes writes");
    it.stoa[0].restart().unwrap();
    assert!(takes_writes(&it.etcd[0]) && !takes_writes(&it.stoa[0]));
}

#[test]
#[ignore = "tests/run compat"]
fn the_pause_ends_if_the_standby_hangs_and_following_resumes() {
    let it = with_standby(1);
    let has_raised = Arc::new(AtomicBool::new(false));
    let hangs = has_raised.clone();
    let etcd = relay(&it.etcd[0], move |seen| {
        has_raised.fetch_or(
            matches!(seen, Seen::Request(it) if raises_alarm(it)),
            SeqCst,
        );
        Fate::Pass
    });
    let stoa = relay(&it.stoa[0], move |_| match hangs.load(SeqCst) {
        true => Fate::Hang,
        false => Fate::Pass,
    });
    let cut = it.run(&["cut", "--max-pause=1s", "--endpoints", &etcd, "--to", &stoa]);
    fails(cut, "--max-pause (1s); etcd takes writes");
    assert!(takes_writes(&it.etcd[0]));
    // The standby was never told that the cut is over.
    wait_following(&mut it.spawn(&["follow"]).unwrap()).unwrap();
}

#[test]
#[ignore = "tests/run compat"]
fn an_election_in_stoa_does_not_end_the_cut_but_an_abort_does() {
    let it = with_standby(3);
    let cut = HeldCut::start(&it, libc::SIG_DFL);
    it.run(&["abort"]).unwrap();
    fails(cut.release(), "etcd takes writes");

    let cut = HeldCut::start(&it, libc::SIG_DFL);
    client::run(Target::move_leader(&it.stoa)).unwrap();
    cut.release().unwrap();
    wait::until(|| ctl(&it.stoa[0], "put a 1").is_ok());
    assert!(!takes_writes(&it.etcd[0]));
}

#[test]
#[ignore = "tests/run compat"]
fn etcd_stays_paused_while_the_promotion_is_in_doubt() {
    let it = with_standby(1);
    let (session, action) = (1, Action::Promote(1));
    let promote = Step { session, action }.encode().slice(size_of::<u64>()..);
    let (was_sent, is_back) = (AtomicBool::new(false), Arc::new(AtomicBool::new(false)));
    let passes = is_back.clone();
    let stoa = relay(&it.stoa[0], move |seen| match seen {
        _ if was_sent.load(SeqCst) && !passes.load(SeqCst) => Fate::Hang,
        Seen::Request(message) => {
            was_sent.fetch_or(
                message.windows(promote.len()).any(|it| it == promote),
                SeqCst,
            );
            Fate::Pass
        }
        Seen::Responses(_) => Fate::Pass,
    });
    let mut cut = it.spawn(&[CUT[0], CUT[1], "--to", &stoa]).unwrap();
    wait::until(|| takes_writes(&it.stoa[0]));
    let before = cut.log_len();
    cut.signal(libc::SIGTERM).unwrap();
    cut.wait_for_line("retrying", before, WAIT_TIMEOUT).unwrap();
    assert!(!takes_writes(&it.etcd[0]));
    is_back.store(true, SeqCst);
    assert!(outcome(&mut cut).unwrap().contains("Stoa takes writes"));
    assert!(!takes_writes(&it.etcd[0]));
}

#[test]
#[ignore = "tests/run compat"]
fn etcd_takes_writes_while_a_killed_cut_is_prepared_again() {
    let it = with_standby(1);
    HeldCut::start(&it, libc::SIG_DFL).process.kill();
    let downloads = Arc::new(AtomicBool::new(false));
    let noted = downloads.clone();
    let etcd = relay(&it.etcd[0], move |seen| match seen {
        Seen::Responses(IN_SNAPSHOT..) => {
            noted.store(true, SeqCst);
            Fate::Hang
        }
        _ => Fate::Pass,
    });
    let _cut = it.spawn(&["cut", "--endpoints", &etcd]).unwrap();
    wait::until(|| downloads.load(SeqCst));
    assert!(takes_writes(&it.etcd[0]));
}
