//! A lane's single writer: writes the queued frames in rounds, makes each round durable and wakes
//! its waiters. The lane's owner drives it through [`Lane::run`].

use std::io;
use std::pin::pin;

use futures::future::{Either, join_all, poll_immediate, select};

use super::batch::Round;
use super::error::IoContext;
use super::lane::stall::Task;
use super::{Done, Lane, Stage, WalError, names};
use crate::env::{DirectBuf, DiskFile};

/// After a larger round the bypass stays closed. The next frames will probably come together too,
/// and should share a write.
const QUIET_FRAMES_MAX: u64 = 2;

impl Lane {
    /// Writes appended frames and maintains spare segments until [`Lane::stop`] or the first error.
    /// The lane rejects appends afterwards. Call it once per lane.
    ///
    /// # Errors
    /// The error that failed the lane. I/O is retried only for lack of space, so the node must
    /// stop.
    pub async fn run(&self) -> Result<(), WalError> {
        if let Some(error) = self.0.state.borrow().failed.clone() {
            return Err(error);
        }
        self.0.stalls.may_wait.set(true);
        let result = match select(pin!(self.write_rounds()), pin!(self.keep_segments())).await {
            Either::Left((result, _)) => result,
            Either::Right((error, _)) => Err(error),
        };
        self.bypass().close();
        let error = result.clone().err().unwrap_or(WalError::Stopped);
        let dones = self.0.state.borrow_mut().fail(&error);
        run_callbacks(dones, &Err(error));
        self.0.progress.notify();
        result
    }

    async fn write_rounds(&self) -> Result<(), WalError> {
        loop {
            let look = || self.0.state.borrow_mut().take();
            match self.0.work.until(look).await {
                Round::Stop => return self.0.state.borrow().failed.clone().map_or(Ok(()), Err),
                round => self.write_round(round).await?,
            }
        }
    }

    /// Writes the header that a new lane has queued.
    pub(super) async fn write_queued_header(&self) -> Result<(), WalError> {
        let round = self.0.state.borrow_mut().take();
        match round {
            Some(round) => self.write_round(round).await,
            None => Ok(()),
        }
    }

    async fn write_round(&self, round: Round) -> Result<(), WalError> {
        match round {
            Round::Stop => {}
            Round::Begin {
                number,
                file,
                block,
            } => {
                self.write_durably(number, &file, vec![(0, block)]).await?;
                self.0.state.borrow_mut().begun(number);
                self.0.room.borrow().bypass.set_segment(number);
                self.0.upkeep.notify();
            }
            Round::Frames { file, writes, end } => {
                self.observed(Stage::RoundBegins);
                let count = writes.len() as u64;
                let mut write = pin!(self.write_durably(end.segment, &file, writes));
                let at_once = poll_immediate(write.as_mut()).await;
                self.observed(Stage::Written);
                match at_once {
                    Some(written) => written?,
                    None => write.await?,
                }
                self.observed(Stage::RoundEnds {
                    bytes: end.bytes,
                    frames: end.frames,
                });
                self.count(|counts| {
                    counts.rounds += 1;
                    counts.writes += count;
                    counts.frames += end.frames;
                    counts.bytes += end.bytes;
                });
                let dones = self.0.state.borrow_mut().complete(end);
                run_callbacks(dones, &Ok(()));
                if end.frames <= QUIET_FRAMES_MAX {
                    self.bypass().open();
                }
                self.0.progress.notify();
            }
        }
        Ok(())
    }

    async fn write_durably(
        &self,
        number: u64,
        file: &DiskFile,
        mut writes: Vec<(u64, DirectBuf)>,
    ) -> Result<(), WalError> {
        let attempt = async || self.try_write(number, file, &mut writes).await;
        self.until_space(Task::Writer, attempt).await
    }

    /// Makes one attempt, and leaves the buffers in `writes` for another.
    async fn try_write(
        &self,
        number: u64,
        file: &DiskFile,
        writes: &mut Vec<(u64, DirectBuf)>,
    ) -> Result<(), WalError> {
        let check = |result: io::Result<()>, act| match result {
            Ok(()) => Ok(()),
            failed => failed.io_context(act, &names::segment(&self.0.dir, number)),
        };
        let write = async |(offset, buf)| (offset, file.write_keeping(offset, buf).await);
        let mut written = Ok(());
        if let [_] = writes[..] {
            let (offset, (result, buf)) = write(writes.remove(0)).await;
            writes.push((offset, buf));
            written = check(result, "write");
        } else {
            for (offset, (result, buf)) in join_all(writes.drain(..).map(write)).await {
                writes.push((offset, buf));
                // Lack of space must not hide a worse error.
                if written.as_ref().err().is_none_or(WalError::is_no_space) {
                    written = check(result, "write").and(written);
                }
            }
        }
        written?;
        if self.0.state.borrow().options.durable_writes {
            return Ok(());
        }
        self.observed(Stage::Written);
        check(file.sync().await, "sync")
    }

    fn observed(&self, stage: Stage) {
        let observer = self.0.observer.borrow().clone();
        if let Some(observer) = observer {
            observer(stage);
        }
    }
}

/// Runs each callback in turn; they may append again.
fn run_callbacks(dones: Vec<Done>, result: &Result<(), WalError>) {
    for done in dones {
        done(result.clone());
    }
}
