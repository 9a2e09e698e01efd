//! Tests of transient error classification.
#![allow(clippy::unwrap_used)]

use super::*;

fn error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

#[test]
fn resource_errors_are_transient_and_device_errors_final() {
    let passing = [
        libc::EMFILE,
        libc::ENFILE,
        libc::ENOMEM,
        libc::ENOBUFS,
        libc::EAGAIN,
        libc::EINTR,
    ];
    for errno in passing {
        assert!(is_transient(&error(errno)), "{}", error(errno));
        assert!(!is_transient(&final_error(&error(errno))));
    }
    let lasting = [
        libc::EIO,
        libc::ENOSPC,
        libc::EDQUOT,
        libc::EFBIG,
        libc::EROFS,
        libc::ENODEV,
        libc::ENXIO,
        libc::EBADF,
        libc::EINVAL,
        libc::ENOENT,
        libc::EACCES,
        libc::ETIMEDOUT,
        libc::EREMOTEIO,
        libc::ESTALE,
    ];
    for errno in lasting {
        assert!(!is_transient(&error(errno)), "{}", error(errno));
    }
}

#[test]
fn final_error_keeps_its_kind() {
    let kind = final_error(&error(libc::ENOSPC)).kind();
    assert_eq!(kind, io::ErrorKind::StorageFull);
}
