//! Tests of executor startup, exit and failure.
#![allow(clippy::unwrap_used)]

use std::sync::atomic::{AtomicUsize, Ordering};

use super::*;
use crate::timer::Sleep;

#[test]
fn each_core_runs_its_body_on_a_named_thread() {
    let config = ExecutorConfig::new(3);
    let (tx, rx) = channel();
    let executors = start(&config, vec!["a", "b", "c"], move |core, input| {
        let tx = tx.clone();
        async move {
            let name = thread::current().name().unwrap_or_default().to_string();
            tx.send((core, input, name)).unwrap();
        }
    })
    .unwrap();
    let exits = executors.join();
    assert_eq!(exits.len(), 3);
    assert!(exits.iter().all(|exit| exit.ending == Ending::Returned));
    let mut seen: Vec<_> = rx.iter().take(3).collect();
    seen.sort();
    assert_eq!(seen[2], (CoreId(2), "c", "stoa-core-2".to_string()));
}

#[test]
fn task_panic_reports_its_core() {
    let executors = start(
        &ExecutorConfig::new(2),
        vec![false, true],
        |_, fails| async move {
            if fails {
                spawn_scheduled(async { panic!("the page at 4096 is gone") });
            }
            std::future::pending::<()>().await;
        },
    )
    .unwrap();
    let exit = executors.wait().unwrap();
    assert_eq!(exit.core, CoreId(1));
    assert_eq!(
        exit.to_string(),
        "core 1 panicked: the page at 4096 is gone"
    );
    assert!(
        executors.exits.try_recv().is_err(),
        "core 0 is still running"
    );
}

#[test]
fn more_cores_than_cpus_run_unpinned() {
    let cores = 2 * thread::available_parallelism().unwrap().get() as u16 + 1;
    let ran = Arc::new(AtomicUsize::new(0));
    let count = ran.clone();
    let inputs = vec![(); usize::from(cores)];
    let executors = start(&ExecutorConfig::new(cores), inputs, move |_, ()| {
        let count = count.clone();
        async move {
            count.fetch_add(1, Ordering::Relaxed);
        }
    })
    .unwrap();
    executors.join();
    assert_eq!(ran.load(Ordering::Relaxed), usize::from(cores));
}

#[test]
fn invalid_cpu_list_is_rejected() {
    let mut config = ExecutorConfig::new(1);
    config.pinning = Pinning::Cpus(vec![0, 1]);
    let text = cpus(&config).unwrap_err().to_string();
    assert_eq!(text, "2 CPUs are listed for 1 cores");
    config.pinning = Pinning::Cpus(vec![1000]);
    let text = cpus(&config).unwrap_err().to_string();
    assert!(text.starts_with("CPU 1000 is listed"), "{text}");
}

#[test]
fn a_pinned_core_runs_on_its_cpu_only() {
    let cpu = *allowed_cpus().last().unwrap();
    let mut config = ExecutorConfig::new(1);
    config.pinning = Pinning::Cpus(vec![cpu]);
    let (tx, rx) = channel();
    start(&config, vec![tx], |_, tx| async move {
        tx.send(allowed_cpus()).unwrap()
    })
    .unwrap()
    .join();
    assert_eq!(rx.recv().unwrap(), [cpu]);
}

#[test]
fn io_uring_failure_cause_is_explained() {
    let why = |errno, switch, locked| {
        explain_io_uring_error(&io::Error::from_raw_os_error(errno), switch, locked)
    };
    let unlimited = u64::MAX;
    assert!(why(libc::EPERM, "2\n", unlimited).contains("kernel.io_uring_disabled is 2"));
    assert!(why(libc::EPERM, "", unlimited).contains("seccomp"));
    assert!(why(libc::ENOSYS, "", unlimited).contains("5.11"));
    assert!(why(libc::ENOMEM, "", 65_536).contains("the locked memory limit is 65536 bytes"));
    assert!(!why(libc::ENOMEM, "", unlimited).contains("locked"));
}

#[test]
fn yielding_task_does_not_starve_sockets() {
    use std::io::Write;
    use std::net::{TcpListener, TcpStream};
    use tokio::io::AsyncReadExt;

    use crate::tcp::CoalescedStream;

    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap();
    let executors = start(
        &ExecutorConfig::new(1),
        vec![listener],
        move |_, listener| async move {
            let mut ours = CoalescedStream::connect(address).await.unwrap();
            let (mut peer, _): (TcpStream, _) = listener.accept().unwrap();
            let read = spawn_scheduled(async move {
                let mut byte = [0];
                ours.read_exact(&mut byte).await.unwrap();
                byte[0]
            });
            Sleep::new(Duration::ZERO).await;
            peer.write_all(&[7]).unwrap();
            // Keep the executor busy so that it never parks.
            let mut read = std::pin::pin!(read);
            for step in 0.. {
                Sleep::new(Duration::ZERO).await;
                if let std::task::Poll::Ready(byte) = futures::poll!(read.as_mut()) {
                    assert_eq!(byte, Some(7));
                    break;
                }
                assert!(step < 10_000, "the byte was never seen");
            }
        },
    )
    .unwrap();
    assert_eq!(executors.wait().unwrap().ending, Ending::Returned);
}
