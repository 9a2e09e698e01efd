//! End-to-end request paths: handled on the connection's core, or on another core after a group
//! commit.

use std::cell::RefCell;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::mpsc::{Sender, channel};
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use engine::env::{Disk, DiskFile, Mail, OpenMode};
use engine::ids::CoreId;
use futures::channel::oneshot;
use runtime::disk::DirectDisk;
use runtime::executor::{ExecutorConfig, Pinning, spawn_scheduled, start};
use runtime::listen::Listener;
use runtime::mailbox::{Mailbox, MailboxReceiver, MailboxSender, Mailboxes};
use runtime::seam::Listen;
use slab::Slab;

use super::h2_client::{self, Seen};
use super::h2_server::{self, Answer};
use super::{Row, cpu_ns};

const WARM_UP: Duration = Duration::from_millis(500);
const BLOCKS: u64 = 2048;

#[derive(Clone, Copy, Debug)]
pub struct Load {
    pub connections: usize,
    pub streams: usize,
    pub length: Duration,
}

/// Unary echo on one executor. Counts only the server's CPU time.
pub fn echo(name: &str, load: Load) -> Row {
    let (bound, address) = channel();
    let mut config = ExecutorConfig::new(1);
    config.pinning = Pinning::Cpus(vec![0]);
    let _executors = start(&config, vec![bound], |_, bound| async move {
        accept(bound, Answer::Now).await;
    })
    .expect("cannot start the executor");
    measure(name, load, address.recv().expect("a listener"))
}

/// Core 0 forwards each call to core 1, which issues one write per batch and replies.
pub fn grouped_writes(name: &str, load: Load, root: PathBuf) -> Row {
    let (bound, address) = channel();
    let mailboxes = Mailboxes::new::<Carried>(2);
    let inputs = mailboxes
        .into_iter()
        .map(|mailbox| (mailbox, bound.clone(), root.clone()));
    let config = ExecutorConfig::new(2);
    let _executors = start(
        &config,
        inputs.collect(),
        |core, (mailbox, bound, root)| async move {
            if core == CoreId(0) {
                front(mailbox, bound).await
            } else {
                writer(mailbox, root).await
            }
        },
    )
    .expect("cannot start the executors");
    measure(name, load, address.recv().expect("a listener"))
}

/// A message with its caller's index in `Callers`.
type Carried = (usize, Bytes);

async fn accept(bound: Sender<SocketAddr>, handle: impl Fn(Bytes) -> Answer + Clone + 'static) {
    let listener = Listener::bind(([127, 0, 0, 1], 0).into()).expect("a free port");
    bound
        .send(listener.local_addr().expect("it is bound"))
        .expect("the receiver is alive");
    while let Ok((stream, _)) = listener.accept().await {
        let handle = handle.clone();
        spawn_scheduled(async move {
            // The client disconnects abruptly at the end.
            let _ = h2_server::serve(stream, handle).await;
        });
    }
}

async fn front(mailbox: Mailbox<Carried>, bound: Sender<SocketAddr>) {
    let (post, letters) = mailbox.open();
    let callers = Rc::new(RefCell::new(Callers::default()));
    spawn_scheduled(answers(letters, callers.clone()));
    accept(bound, move |message| {
        let (answer, later) = oneshot::channel();
        let place = callers.borrow_mut().insert(answer);
        post.send(CoreId(1), (place, message));
        Answer::Later(later)
    })
    .await;
}

type Callers = Slab<oneshot::Sender<Bytes>>;

async fn answers(mut letters: MailboxReceiver<Carried>, callers: Rc<RefCell<Callers>>) {
    let mut batch = Vec::new();
    loop {
        letters.receive(&mut batch).await;
        for (place, message) in batch.drain(..) {
            // The caller may have disconnected.
            let _ = callers.borrow_mut().remove(place).send(message);
        }
    }
}

async fn writer(mailbox: Mailbox<Carried>, root: PathBuf) {
    let (post, mut letters): (MailboxSender<Carried>, _) = mailbox.open();
    let disk = DirectDisk::open(&root).await.expect("a directory");
    let mode = OpenMode {
        durable_writes: true,
        ..OpenMode::CREATE
    };
    let file = disk.open("paths.wal", mode).await.expect("a file");
    let all = file.alloc(4096 * BLOCKS as usize);
    file.write(0, all).await.expect("cannot allocate the file");
    disk.remove("paths.wal")
        .await
        .expect("cannot open the file");
    let mut batch = Vec::new();
    for turn in 0u64.. {
        letters.receive(&mut batch).await;
        let bytes: usize = batch.iter().map(|(_, message)| message.len()).sum();
        let mut buf = file.alloc(bytes.next_multiple_of(4096));
        let mut at = 0;
        for (_, message) in &batch {
            buf[at..at + message.len()].copy_from_slice(message);
            at += message.len();
        }
        file.write(turn % (BLOCKS / 8) * 8 * 4096, buf)
            .await
            .expect("a write");
        batch
            .drain(..)
            .for_each(|carried| post.send(CoreId(0), carried));
    }
}

/// Runs the client against `address` and measures the executors meanwhile.
pub fn measure(name: &str, load: Load, address: SocketAddr) -> Row {
    let measuring = Arc::new(AtomicBool::new(false));
    let flag = measuring.clone();
    let client = thread::Builder::new()
        .name("client".to_string())
        .spawn(move || -> Seen {
            h2_client::run(
                address,
                load.connections,
                load.streams,
                WARM_UP,
                load.length,
                flag,
            )
        });
    let client = client.expect("a thread");
    let wait_for = |wanted| {
        while measuring.load(Ordering::SeqCst) != wanted && !client.is_finished() {
            thread::sleep(Duration::from_micros(200));
        }
    };
    wait_for(true);
    let before = cpu_ns(&["stoa-core"]);
    wait_for(false);
    let cpu = cpu_ns(&["stoa-core"]) - before;
    let seen = client.join().expect("the client saw no error");
    Row::new(name, seen.elapsed, &seen.latency_ns, cpu)
}
