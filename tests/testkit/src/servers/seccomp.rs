//! Takes features of the kernel away with a seccomp filter, as default container profiles do.

use std::io;
use std::os::unix::process::CommandExt;
use std::process::Command;

/// The number of one of a system call's arguments, from 0, and its value.
type Argument = (u32, u32);

/// Makes `io_uring_setup` fail with `errno` in the command's process and its descendants.
pub fn refuse_io_uring(command: &mut Command, errno: i32) {
    refuse_in(command, libc::SYS_io_uring_setup, &[], errno);
}

/// Makes IPv6 sockets fail in the command's process, as on a kernel without IPv6.
pub fn refuse_ipv6(command: &mut Command) {
    let family = [(0, libc::AF_INET6 as u32)];
    refuse_in(command, libc::SYS_socket, &family, libc::EAFNOSUPPORT);
}

/// Refuses `PR_THP_DISABLE_EXCEPT_ADVISED` in the command's process, as Linux does before 6.18.
pub fn refuse_huge_page_exception(command: &mut Command) {
    let flag = [(0, libc::PR_SET_THP_DISABLE as u32), (2, 1 << 1)];
    refuse_in(command, libc::SYS_prctl, &flag, libc::EINVAL);
}

fn refuse_in(command: &mut Command, call: libc::c_long, arguments: &[Argument], errno: i32) {
    let filter = filter(call as u32, arguments, errno);
    // SAFETY: between fork and exec the closure makes two system calls and allocates nothing.
    unsafe {
        command.pre_exec(move || install(&filter));
    }
}

/// A filter that refuses the system call `call` if it has all of the `arguments`.
fn filter(call: u32, arguments: &[Argument], errno: i32) -> Vec<libc::sock_filter> {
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
    const RETURN: u32 = libc::BPF_RET | libc::BPF_K;
    // In `seccomp_data`, the call's number is at offset 0 and its arguments begin at 16.
    let words = arguments.iter().map(|(at, value)| (16 + 8 * at, *value));
    let mut filter = Vec::new();
    for (done, (offset, value)) in [(0, call)].into_iter().chain(words).enumerate() {
        let to_last = 2 * (arguments.len() - done) as u8 + 1;
        filter.extend([step(LOAD, 0, 0, offset), step(IF_EQUAL, 0, to_last, value)]);
    }
    filter.push(step(RETURN, 0, 0, libc::SECCOMP_RET_ERRNO | errno as u32));
    filter.push(step(RETURN, 0, 0, libc::SECCOMP_RET_ALLOW));
    filter
}

fn install(filter: &[libc::sock_filter]) -> io::Result<()> {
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
