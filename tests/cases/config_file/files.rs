//! The configuration files and their outcomes, as `NAME DIRECTORY CLIENTS PEERS`. `$PAIR` stands
//! for a certificate and its key, `$CLIENTS` and `$PEERS` for sections with nothing else, `$COMMON`
//! for the URLs, and `$OPEN` for those three.

use super::REFUSED;

pub struct Case {
    pub text: &'static str,
    pub save: fn(&str) -> Vec<u8>,
    pub etcd: &'static str,
    pub stoa: &'static str,
}

const fn differs(text: &'static str, etcd: &'static str, stoa: &'static str) -> Case {
    Case {
        text,
        save: |text| text.into(),
        etcd,
        stoa,
    }
}

const fn same(text: &'static str, outcome: &'static str) -> Case {
    differs(text, outcome, outcome)
}

/// [`PLAIN`] as `save` writes it.
const fn saved(save: fn(&str) -> Vec<u8>, outcome: &'static str) -> Case {
    Case {
        save,
        ..same(PLAIN, outcome)
    }
}

/// etcd ignores a part of the file and is open to all.
const fn misplaced(text: &'static str) -> Case {
    differs(text, OPEN, REFUSED)
}

const OPEN: &str = "a a.etcd all all";
const CLOSED: &str = "a d ann+ben all";

const PLAIN: &str = "data-dir: d
# caf\u{e9} \u{1f512}
name: a
$COMMON
$PEERS
client-transport-security:
  cert-file: s.pem
  key-file: 's.key'
  trusted-ca-file: ca.pem
";

fn utf16(text: &str, order: fn(u16) -> [u8; 2]) -> Vec<u8> {
    let text = text.replace('\n', "\r\n");
    text.encode_utf16().flat_map(order).collect()
}

pub const PROTECTED: &[Case] = &[
    same(
        "name: a\n$COMMON
peer-transport-security: &t {$PAIR, trusted-ca-file: ca.pem}
client-transport-security: {<<: *t, $PAIR}",
        "a a.etcd ann+ben ann+ben",
    ),
    // The first of several merges wins, and a merge wins over the keys before it.
    same(
        "x-tls: {a: &a {allowed-cn: [ann]}, b: &b {allowed-cn: [ben], trusted-ca-file: ca.pem}}
x-ca-file: &ca ca.pem
<<: {name: a, data-dir: d}\n$COMMON
client-transport-security: {<<: [*a, *b], $PAIR}
peer-transport-security: {allowed-cn: [ann], <<: *b, $PAIR, trusted-ca-file: *ca}",
        "a d ann ben",
    ),
    same(
        "NAME: a\nData-Dir: d\n$COMMON
client-transport-security: {$PAIR, trusted-CA-file: ca.pem}
Peer-Transport-Security: {$PAIR, tru\u{17f}ted-ca-file: ca.pem, Allowed-CN: [ben]}",
        "a d ann+ben ben",
    ),
    // Keys that differ in case apply in sorted order, sections add up, and null changes nothing.
    same(
        "name: a\nName: b\nDATA-DIR: d\ndata-dir: ~\n$OPEN
Client-transport-security: {trusted-ca-file: ca.pem, allowed-hostname: [ann.test]}
PEER-transport-security: {Trusted-ca-file: ca.pem, trusted-ca-file: ''}",
        "a d ann all",
    ),
    same(
        "name: a\n$COMMON
client-transport-security: {$PAIR, trusted-ca-file: ca.pem, allowed-cn: ['ann,ben', ' ann']}
peer-transport-security: {$PAIR, trusted-ca-file: ca.pem, allowed-cn: ['']}",
        "a a.etcd none none",
    ),
    same(
        "name: a\n$COMMON
client-transport-security: {$PAIR, client-cert-auth: Y, trusted-ca-file: !!binary Y2EucGVt}
peer-transport-security: {$PAIR, client-cert-auth: n, auto-tls: Off, allowed-cn: []}",
        "a a.etcd ann+ben all",
    ),
    // Settings that only the names of Go's fields give.
    same(
        "name: a\n$COMMON
client-transport-security: &t {$PAIR, trusted-ca-file: ca.pem}
peer-transport-security: *t
ClientTLSInfo: {CRLFile: crl.der}
peertlsinfo: {AllowedCN: ben}",
        "a a.etcd ann ben",
    ),
    same(
        "name: a\ncores: 1\n$CLIENTS\n$PEERS
ListenClientUrls: [{Scheme: http, Host: '$PLAIN'}, {scheme: https, host: '$CLIENT'}]
AdvertiseClientUrls: [{Scheme: http, Host: '$PLAIN'}]
ListenPeerUrls: &peers [{Scheme: https, Host: '$PEER'}]
AdvertisePeerUrls: *peers",
        OPEN,
    ),
];

pub const SAVED: &[Case] = &[
    saved(
        |text| format!("\u{feff}{text}").replace('\n', "\r\n").into(),
        CLOSED,
    ),
    saved(
        |text| utf16(&format!("\u{feff}{text}"), u16::to_le_bytes),
        CLOSED,
    ),
    saved(
        |text| utf16(&format!("\u{feff}{text}"), u16::to_be_bytes),
        CLOSED,
    ),
    saved(
        |text| text.replace(": ", ":\t").replace('\n', " \t\r").into(),
        CLOSED,
    ),
    saved(
        |text| format!("%YAML 1.1\n---\n{text}...\n---\nname: [").into(),
        CLOSED,
    ),
    // The later of two keys wins, and a later section replaces the earlier.
    same(
        "name: b\ndata-dir: e\nname: a\ndata-dir: d
peer-transport-security: {trusted-ca-file: ca.pem}\n$OPEN",
        "a d all all",
    ),
    same(
        r#"{
	"name":"\u0061", "data-dir": "d", "wal-dir": null, "cores": 1, "max-txn-ops": 1e3,
	"listen-client-urls": "http://$PLAIN,https://$CLIENT",
	"advertise-client-urls": "http://$PLAIN",
	"listen-peer-urls": "https://$PEER", "initial-advertise-peer-urls": "https://$PEER",
	"client-transport-security":
		{"cert-file": "s.pem", "key-file": "s.key", "trusted-ca-file": "ca.pem"},
	"peer-transport-security": {"cert-file": "s.pem", "key-file": "s.key",},
}"#,
        CLOSED,
    ),
    // Read as decimal, the election timeout would be above its limit.
    same(
        "$OPEN
election-timeout: 070000
quota-backend-bytes: 8_589_934_592
snapshot-count: 0b1010
max-request-bytes: 0x18_0000
grpc-keepalive-interval: 7.2e12
self-signed-cert-validity: 0
name: !!str 007
data-dir: >-
  2024-01-01",
        "007 2024-01-01 all all",
    ),
    // What the templates of older releases leave in a file.
    same(
        "name: a\ndata-dir:\nwal-dir: Null\ncors: ''\ndiscovery:\ndiscovery-fallback: 'proxy'
proxy: off\nproxy-read-timeout: 0\nenable-v2: true\ndebug: false\nlog-package-levels:
v2-deprecation: banana\nlog-outputs: []\nsocket-options: {reuse-address: true}
experimental-initial-corrupt-check: true
experimental-watch-progress-notify-interval: 5000000000
owner: {team: storage}\n$COMMON\n$CLIENTS
peer-transport-security: {$PAIR, ca-file: , peer-client-cert-auth: false}",
        OPEN,
    ),
];

pub const BROKEN: &[Case] = &[
    saved(|text| utf16(text, u16::to_le_bytes), REFUSED),
    saved(
        |text| text.chars().map(|it| (it as u32).min(0xe9) as u8).collect(),
        REFUSED,
    ),
    saved(|text| text.replace("\n  ", "\n\t").into(), REFUSED),
    saved(|text| format!("{text}\u{1a}").into(), REFUSED),
    same("name: {{ name }}\n$OPEN", REFUSED),
    same("name: a\ndata-dir: \"C:\\etcd\\data\"\n$OPEN", REFUSED),
    same("name: a\ndata-dir: 0x10\n$OPEN", REFUSED),
    same("name: a\ndata-dir: *none\n$OPEN", REFUSED),
    same("name: a\nloop: &a [*a]\n$OPEN", REFUSED),
    same(
        "name: a\n$OPEN\nClient-Transport-Security: {client-cert-auth: ''}",
        REFUSED,
    ),
    same(
        "name: a\n$OPEN\nClient-Transport-Security: {allowed-cn: ''}",
        REFUSED,
    ),
    same("name: a\n<<: text\n$OPEN", REFUSED),
    same("name: a\nsnapshot-count: -1\n$OPEN", REFUSED),
    same("name: a\nmax-wals: many\n$OPEN", REFUSED),
    same("name: a\nMax-Txn-Ops: 1.5\n$OPEN", REFUSED),
    same("name: a\ncompact-hash-check-time: 0\n$OPEN", REFUSED),
    same(
        "name: a\nfeature-gates: LeaseCheckpointPersist=true\n$OPEN",
        REFUSED,
    ),
    same("name: a\n$OPEN\nClient-Transport-Security: [a]", REFUSED),
    same(
        "name: a\n$OPEN\nClient-Transport-Security: {client-cert-auth: maybe}",
        REFUSED,
    ),
];

pub const MISPLACED: &[Case] = &[
    misplaced("name: a\n$COMMON\n$PEERS\nclient-transport-security: {$PAIR, ca-file: ca.pem}"),
    misplaced("name: a\n$COMMON\n$CLIENTS\npeer-transport-security: {$PAIR, verify: true}"),
    misplaced("name: a\n$OPEN\ntrusted-ca-file: ca.pem"),
    misplaced("name: a\n$OPEN\nclient_transport_security: {trusted-ca-file: ca.pem}"),
    misplaced("name: a\n$OPEN\netcd: {peer-transport-security: {trusted-ca-file: ca.pem}}"),
    misplaced("name: a\n$OPEN\nClientTLSInfo: {TrustedCAFile: ca.pem}"),
    misplaced("name: a\n$OPEN\n---\nclient-transport-security: {trusted-ca-file: ca.pem}"),
];

pub const LENIENT: &[Case] = &[
    differs(
        "name: 1\nauto-compaction-retention: 1\nelection-timeout: '1000'\npre-vote: 'true'
watch-progress-notify-interval: 5s\nlog-outputs: stderr\ncors: ['http://a:1']\n$COMMON\n$CLIENTS
peer-transport-security: {$PAIR, trusted-ca-file: ca.pem, allowed-cn: 'ann,eve'}",
        REFUSED,
        "1 1.etcd all ann",
    ),
    differs(
        "name: a\n$COMMON\nclient-crl-file: crl.der\npeer-trusted-ca-file: ca.pem\n$PEERS
client-transport-security: {$PAIR, trusted-ca-file: ca.pem}",
        "a a.etcd ann+ben all",
        "a a.etcd ann ann+ben",
    ),
];
