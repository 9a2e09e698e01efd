//! The service behind `stoa usage`.

use bytes::Bytes;
use engine::mvcc::index::usage::{NAME_BYTES_MAX, Usage};
use engine::mvcc::version::Key;
use proto::stoapb::{UsageRequest, UsageResponse, UsageRow};

use super::long_caller::LongCaller;
use super::{Api, decode};
use crate::grpc::{Code, Metadata, Reply, Status};

const ROWS_MAX: u32 = 1000;

impl Api {
    pub(super) async fn usage(&self, message: Bytes, meta: &Metadata) -> Result<Reply, Status> {
        let UsageRequest { prefix, limit } = decode(message)?;
        self.store(meta).await?.check_admin()?;
        if limit > ROWS_MAX || prefix.len() > NAME_BYTES_MAX {
            let text =
                format!("ask for at most {ROWS_MAX} rows and a prefix of {NAME_BYTES_MAX} bytes");
            return Err(Status::new(Code::InvalidArgument, text));
        }
        let caller = LongCaller::begin(self, meta);
        let (report, revision) = self
            .core
            .maintenance
            .usage(Bytes::copy_from_slice(&prefix), limit as usize)
            .await?;
        caller.store(self, meta)?.check_admin()?;
        let rows =
            |all: Vec<(Key, Usage)>| all.iter().map(|(name, usage)| row(name, usage)).collect();
        let context = self.core.context();
        Ok(Reply::encode(&UsageResponse {
            header: self.pb_header(revision),
            total: Some(row(&prefix, &report.total)),
            prefixes: rows(report.prefixes),
            largest: rows(report.largest),
            rewritten: rows(report.rewritten),
            quota_bytes: context.space.quota_bytes(),
            index_bytes: context.index_memory.bytes(),
            index_limit_bytes: context.index_memory.limit(),
        }))
    }
}

fn row(name: &[u8], usage: &Usage) -> UsageRow {
    UsageRow {
        name: Bytes::copy_from_slice(name),
        keys: usage.keys,
        live_bytes: usage.live_bytes,
        history_bytes: usage.history_bytes,
        versions: usage.versions,
        puts: usage.puts,
    }
}
