//! Tests of transient error classification.
#![allow(clippy::unwrap_used)]

use super::*;

fn error(errno: i32) -> io::Error {
    io::Error::from_raw_os_error(errno)
}

#[test]
fn want_of_descriptors_and_memory_passes_and_what_a_device_says_does_not() {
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
fn an_error_that_is_final_keeps_its_kind() {
    let kind = final_error(&error(libc::ENOSPC)).kind();
    assert_eq!(kind, io::ErrorKind::StorageFull);
}
