//! Tests of the check for a free port.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn a_listening_port_is_in_use_and_a_free_one_is_named() {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let free = check(any).unwrap();
    assert_ne!(free.port(), 0);

    let held = TcpListener::bind(any).unwrap();
    let addr = held.local_addr().unwrap();
    let error = check(addr).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
}

#[test]
fn a_foreign_address_is_another_error() {
    let error = check("192.0.2.1:0".parse().unwrap()).unwrap_err();
    assert_ne!(error.kind(), io::ErrorKind::AddrInUse);
}
