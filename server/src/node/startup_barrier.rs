//! Synchronizes the cores during startup and shutdown. Core 0 coordinates: it reads the disk, sends
//! each core its share and signals when to serve. At shutdown, all cores drain their clients before
//! any of them stops.

use std::time::Duration;

use engine::node::startup::CoreImage;
use flume::{Receiver, Sender};
use runtime::listen::LocalTime;
use runtime::seam::Time;

use crate::fatal::{self, Exit};

/// Channel capacity, large enough that a send never blocks.
const ROOM: usize = 4096;

/// After core 0 dies, how long other cores wait for the process to exit with core 0's error.
const REASON_MAX: Duration = Duration::from_secs(5);

/// Messages from core 0 to every core, in the order they are sent.
#[derive(Debug)]
pub(super) enum StartupMessage {
    /// This core's share of the on-disk state.
    Share(Box<CoreImage>),
    /// All cores are prepared.
    Run,
    /// The node has caught up with its cluster.
    Serve,
    /// All cores have drained their clients.
    Stop,
}

pub(super) struct CoreHandle {
    /// From core 0.
    messages: Receiver<StartupMessage>,
    /// To core 0: this core has reached the barrier.
    step: Sender<()>,
    /// To the main thread: this core is listening.
    pub serving: Sender<()>,
    /// Receives the request to drain clients and stop.
    pub stop: Receiver<()>,
    /// Set on core 0 only.
    pub coordinator: Option<Coordinator>,
}

impl CoreHandle {
    /// Waits until every core reaches this barrier. Core 0 then releases them with `message`.
    pub async fn meet(&self, message: impl Fn() -> StartupMessage) {
        // The receiver is dropped only when the process exits.
        let _ = self.step.send(());
        if let Some(coordinator) = &self.coordinator {
            coordinator.all().await;
            coordinator.send(message);
        }
        self.next().await;
    }

    /// Receives the next message from core 0. If core 0 has died, the process is about to exit with
    /// its error, so this waits before exiting to avoid masking that error.
    pub async fn next(&self) -> StartupMessage {
        if let Ok(message) = self.messages.recv_async().await {
            return message;
        }
        LocalTime::default().sleep(REASON_MAX).await;
        let message = "during startup".to_owned();
        fatal::exit(&Exit::CorePanicked { core: 0, message })
    }
}

/// Core 0's channels to and from all cores.
pub(super) struct Coordinator {
    pub messages: Vec<Sender<StartupMessage>>,
    steps: Receiver<()>,
}

impl Coordinator {
    pub fn send(&self, message: impl Fn() -> StartupMessage) {
        for core in &self.messages {
            // If the core has died, the process exits with that core's error.
            let _ = core.send(message());
        }
    }

    /// Waits until every core reaches the barrier. Returns false if all senders are gone.
    async fn all(&self) -> bool {
        for _ in &self.messages {
            if self.steps.recv_async().await.is_err() {
                return false;
            }
        }
        true
    }
}

pub(super) struct StartupBarrier {
    handles: Vec<CoreHandle>,
    serving: Receiver<()>,
    cores: u16,
    stop: Vec<Sender<()>>,
}

impl StartupBarrier {
    pub fn new(cores: u16) -> Self {
        let (step, steps) = flume::bounded(ROOM);
        let (serving, serves) = flume::bounded(ROOM);
        let (messages, inboxes): (Vec<_>, Vec<_>) =
            (0..cores).map(|_| flume::bounded(ROOM)).unzip();
        let (stop, stops): (Vec<_>, Vec<_>) = (0..cores).map(|_| flume::bounded(ROOM)).unzip();
        let mut coordinator = Some(Coordinator { messages, steps });
        let handle = |(messages, stop)| CoreHandle {
            messages,
            step: step.clone(),
            serving: serving.clone(),
            stop,
            coordinator: coordinator.take(),
        };
        let handles = inboxes.into_iter().zip(stops).map(handle).collect();
        Self {
            handles,
            serving: serves,
            cores,
            stop,
        }
    }

    /// Takes the cores' handles, core 0 first. Call this only once.
    pub fn handles(&mut self) -> Vec<CoreHandle> {
        std::mem::take(&mut self.handles)
    }

    /// A function that asks all cores to stop.
    pub fn stopper(&self) -> impl FnOnce() + Send + 'static {
        let cores = self.stop.clone();
        move || {
            for core in &cores {
                // A send fails only if the core has already stopped.
                let _ = core.send(());
            }
        }
    }

    /// Calls `ready` once every core is listening. Returns without calling it if the cores exit.
    pub fn wait_ready(&self, ready: impl FnOnce()) {
        for _ in 0..self.cores {
            if self.serving.recv().is_err() {
                return;
            }
        }
        ready();
    }
}
