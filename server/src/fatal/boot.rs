//! Maps errors from opening or creating a data directory to exit reasons.

use engine::error::IoFailure;
use engine::format::fault::Fault;
use engine::mvcc::checkpoint::CheckpointError;
use engine::mvcc::pages::PageError;
use engine::node::startup::BootError;
use engine::wal::WalError;

use super::Exit;

/// Classifies an I/O error at startup. A missing file or a wrong file type counts as corruption:
/// the device is not at fault and a restart would not help.
fn io_exit(failure: &IoFailure) -> Exit {
    use std::io::ErrorKind;
    let (path, text) = (&*failure.path, failure.to_string());
    match failure.source.kind() {
        _ if failure.is_damage() => Exit::Corruption(text),
        ErrorKind::PermissionDenied | ErrorKind::ReadOnlyFilesystem => Exit::DataDirUnusable {
            dir: path.into(),
            why: text,
        },
        ErrorKind::StorageFull | ErrorKind::QuotaExceeded => Exit::NoSpace(path.to_owned()),
        ErrorKind::FileTooLarge => Exit::FileSizeLimited(text),
        _ => Exit::DiskFailed(text),
    }
}

const OTHER_FORMAT: &str = "start the version that wrote it or give another --data-dir";

pub fn boot_exit(error: &BootError) -> Exit {
    let text = error.to_string();
    let format = |file: &str, found: u32, reads: String| Exit::NewerFormat {
        file: file.to_owned(),
        what: format!("format {found}, and this build reads {reads}; {OTHER_FORMAT}"),
    };
    match error {
        BootError::Fault(fault)
        | BootError::Page(PageError::Fault(fault))
        | BootError::Checkpoint(CheckpointError::Fault(fault)) => match fault {
            Fault::NoSpace { path } => Exit::NoSpace(path.clone()),
            Fault::Corrupt { .. } => Exit::Corruption(text),
            Fault::Newer {
                path,
                found,
                supported,
            } => format(path, u32::from(*found), format!("up to {supported}")),
            Fault::Older {
                path,
                found,
                oldest,
            } => format(path, u32::from(*found), format!("from {oldest} on")),
            Fault::Foreign { .. } | Fault::OtherStore { .. } => Exit::IdentityMismatch(text),
            Fault::Io(failure) => io_exit(failure),
        },
        BootError::Wal(wal) => match wal {
            WalError::NoSpace => Exit::NoSpace("the log".to_owned()),
            WalError::NewerFormat { file, found, known } => {
                format(file, *found, format!("up to {known}"))
            }
            WalError::OlderFormat {
                file,
                found,
                oldest,
            } => format(file, *found, format!("from {oldest} on")),
            WalError::Io(failure) => io_exit(failure),
            foreign if foreign.is_foreign() => Exit::IdentityMismatch(text),
            WalError::Corrupt { .. }
            | WalError::LostSegment { .. }
            | WalError::EndsEarly { .. } => Exit::Corruption(text),
            _ => Exit::DiskFailed(text),
        },
        BootError::Page(_) | BootError::Checkpoint(_) | BootError::Broken(_) => {
            Exit::Corruption(text)
        }
        BootError::Group(_) => Exit::DiskFailed(text),
        BootError::UnknownHash { .. } => Exit::NewerFormat {
            file: "SUPERBLOCK".to_owned(),
            what: format!("{text}; {OTHER_FORMAT}"),
        },
        BootError::Split | BootError::OtherMember { .. } => Exit::IdentityMismatch(text),
        BootError::Outdated(_) => Exit::OutdatedRelease(text),
        BootError::ShardCount { .. } | BootError::NoMemory(_) | BootError::WalDir(_) => {
            Exit::BadConfig(text)
        }
    }
}
