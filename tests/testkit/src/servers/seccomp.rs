//! Takes features of the kernel away with a seccomp filter, as default container profiles do.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// Makes `io_uring_setup` fail with `errno` in the command's process and its descendants.
pub fn refuse_io_uring(command: &mut Command, errno: i32) {
    refuse_in(command, libc::SYS_io_uring_setup, None, errno);
}

/// Makes IPv6 sockets fail in the command's process, as on a kernel without IPv6.
pub fn refuse_ipv6(command: &mut Command) {
    let family = Some(libc::AF_INET6 as u32);
    refuse_in(command, libc::SYS_socket, family, libc::EAFNOSUPPORT);
}

fn refuse_in(command: &mut Command, call: libc::c_long, argument: Option<u32>, errno: i32) {
    // SAFETY: between fork and exec the closure makes two system calls and uses only copied values.
    unsafe {
        command.pre_exec(move || refuse(call as u32, argument, errno));
    }
}

/// Refuses the system call `call`: always, or if its first argument is `argument`.
fn refuse(call: u32, argument: Option<u32>, errno: i32) -> io::Result<()> {
    const fn step(code: u32, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
        libc::sock_filter {
            code: code as u16,
            jt,
            jf,
            k,
        }
    }
    const LOAD: u32 = libc::BPF_LD | libc::BPF_W | libc::BPF_ABS;
    const IF_EQUAL: u32 = libc::BPF_JMP | libc::BPF_JEQ | libc::BPF_K;
    // In `seccomp_data`, the call's number is at offset 0 and its first argument at 16.
    let filter: [libc::sock_filter; 6] = [
        step(LOAD, 0, 0, 0),
        step(IF_EQUAL, 0, 3, call),
        step(LOAD, 0, 0, 16),
        step(
            IF_EQUAL,
            0,
            argument.is_some().into(),
            argument.unwrap_or(0),
        ),
        step(
            libc::BPF_RET | libc::BPF_K,
            0,
            0,
            libc::SECCOMP_RET_ERRNO | errno as u32,
        ),
        step(libc::BPF_RET | libc::BPF_K, 0, 0, libc::SECCOMP_RET_ALLOW),
    ];
    let program = libc::sock_fprog {
        len: filter.len() as u16,
        filter: filter.as_ptr().cast_mut(),
    };
    // SAFETY: the program and its filter outlive the calls, and the kernel only reads them.
    let done = unsafe {
        libc::prctl(libc::PR_SET_NO_NEW_PRIVS, 1, 0, 0, 0) == 0
            && libc::prctl(libc::PR_SET_SECCOMP, libc::SECCOMP_MODE_FILTER, &program) == 0
    };
    match done {
        true => Ok(()),
        false => Err(io::Error::last_os_error()),
    }
}
