//! Tests of the check for a free port.
#![allow(clippy::unwrap_used)]

use super::*;

#[test]
fn check_detects_used_port_and_resolves_free_one() {
    let any: SocketAddr = "127.0.0.1:0".parse().unwrap();
    let free = check(any).unwrap();
    assert_ne!(free.port(), 0);

    let held = TcpListener::bind(any).unwrap();
    let addr = held.local_addr().unwrap();
    let error = check(addr).unwrap_err();
    assert_eq!(error.kind(), io::ErrorKind::AddrInUse);
}

#[test]
fn non_local_address_is_not_addr_in_use() {
    let error = check("192.0.2.1:0".parse().unwrap()).unwrap_err();
    assert_ne!(error.kind(), io::ErrorKind::AddrInUse);
}
