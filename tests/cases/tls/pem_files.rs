//! Gives etcd and Stoa the same key, certificate and CA files. Both serve with them or both do not,
//! apart from the listed cases.

use std::process::Command;

use testkit::process::free_port;
use testkit::target::{Kind, Target};

use super::pki::{CA, P256, Pki, QUICK, Spec};

/// Who works with a file.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Works {
    Both,
    Neither,
    /// The file's meaning is plain, though Go does not read it.
    OnlyStoa,
    /// etcd skips a damaged certificate without a word; Stoa names it and does not start.
    OnlyEtcd,
}

use Works::{Both, Neither, OnlyEtcd, OnlyStoa};

/// A description, the contents of the files, and who works with them.
type Case<const N: usize> = (String, [Vec<u8>; N], Works);

fn case<const N: usize>(what: &str, files: [&str; N], works: Works) -> Case<N> {
    (what.to_owned(), files.map(Vec::from), works)
}

fn relabel(pem: &str, from: &str, to: &str) -> String {
    assert!(pem.contains(&format!("BEGIN {from}-")), "{pem}");
    pem.replace(&format!(" {from}-"), &format!(" {to}-"))
}

fn utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

/// Makes a key with a self-signed certificate, and returns both.
fn pair(pki: &Pki, name: &str, algorithm: &str, extensions: &str) -> (String, String) {
    pki.key(name, algorithm);
    let (common_name, key) = (name, name);
    pki.issue(
        name,
        Spec {
            common_name,
            key,
            extensions,
            ..Spec::default()
        },
    );
    (
        pki.read(&format!("{name}.pem")),
        pki.read(&format!("{name}.key")),
    )
}

/// Runs an OpenSSL command that rewrites a key.
fn converted(pki: &Pki, command: &str) -> String {
    pki.openssl(&format!("{command} -out converted"));
    pki.read("converted")
}

fn key_types(pki: &Pki) -> Vec<Case<2>> {
    let mut cases = Vec::new();
    for (algorithm, works) in [
        ("RSA -pkeyopt rsa_keygen_bits:768", Neither),
        ("RSA -pkeyopt rsa_keygen_bits:1024", Both),
        ("RSA -pkeyopt rsa_keygen_bits:2560", Both),
        ("RSA -pkeyopt rsa_keygen_pubexp:3", Both),
        ("RSA -pkeyopt rsa_keygen_primes:3", Both),
        ("ED25519", Both),
        ("ED448", Neither),
        ("EC -pkeyopt ec_paramgen_curve:secp256k1", Neither),
    ] {
        let (cert, key) = pair(pki, "own", algorithm, CA);
        cases.push(case(algorithm, [&cert, &key], works));
    }
    for curve in ["P-256", "P-384", "P-521"] {
        let algorithm = format!("EC -pkeyopt ec_paramgen_curve:{curve}");
        let (cert, _) = pair(pki, "own", &algorithm, CA);
        pki.openssl("ec -in own.key -no_public -out bare.key");
        let key = match curve {
            "P-384" => pki.read("bare.key"),
            _ => converted(pki, "pkcs8 -topk8 -nocrypt -in bare.key"),
        };
        cases.push(case(
            &format!("{curve} without its public key"),
            [&cert, &key],
            Both,
        ));
    }
    let (cert, key) = pair(pki, "own", "RSA", "");
    let mislabelled = relabel(&key, "PRIVATE KEY", "RSA PRIVATE KEY");
    cases.push(case(
        "version 1, PKCS #8 labelled RSA",
        [&cert, &mislabelled],
        Both,
    ));
    let key = converted(pki, "rsa -in own.key -traditional");
    let mislabelled = relabel(&key, "RSA PRIVATE KEY", "PRIVATE KEY");
    cases.push(case(
        "PKCS #1 labelled PKCS #8",
        [&cert, &mislabelled],
        Both,
    ));
    cases
}

fn key_files(pki: &Pki) -> Vec<Case<2>> {
    let (cert, key) = pair(pki, "own", P256, "1.2.3.4=critical,DER:0500");
    let sec1 = converted(pki, "ec -in own.key -conv_form compressed");
    let parameters = converted(pki, "ecparam -name prime256v1");
    let encrypted = converted(pki, "ec -in own.key -aes128 -passout pass:secret");
    let both = format!("Bag Attributes\n  name: é\n{key}subject=own\n{cert}\n# the end");
    let both = both.replace('\n', " \r\n");
    let mislabelled = parameters + &relabel(&sec1, "EC PRIVATE KEY", "ECDSA PRIVATE KEY");
    let marked = [&cert, &key].map(|text| format!("\u{feff}{text}"));
    vec![
        case("one file with text and CRLF", [&both, &both], Both),
        case(
            "parameters, then a mislabelled key",
            [&cert, &mislabelled],
            Both,
        ),
        case(
            "a cut chain",
            [&format!("{cert}{}", &cert[..200]), &key],
            Both,
        ),
        case("another key", [&cert, &pki.read("server.key")], Neither),
        case("an encrypted key", [&cert, &encrypted], Neither),
        case("byte order marks", [&marked[0], &marked[1]], OnlyStoa),
        ("UTF-16".to_owned(), [utf16(&cert), utf16(&key)], OnlyStoa),
    ]
}

fn ca_files(pki: &Pki) -> Vec<Case<1>> {
    let ca = pki.read("ca.pem");
    let (other, key) = pair(pki, "other", P256, CA);
    let (malformed, _) = pair(pki, "malformed", P256, "subjectKeyIdentifier=critical,hash");
    let wordy = format!("# CAs\n{other}\nissuer: us\n{ca}").replace('\n', "\r\n");
    let commented: String = ca.lines().map(|line| format!("# {line}\n")).collect();
    let relabelled = relabel(&ca, "CERTIFICATE", "X509 CERTIFICATE");
    vec![
        case("text and CRLF", [wordy.trim_end()], Both),
        case("an old label", [&relabelled], Both),
        case("commented out", [&(commented + &other)], Neither),
        case("a malformed CA beside it", [&(malformed + &ca)], Neither),
        case(
            "byte order marks",
            [&format!("\u{feff}{other}\u{feff}{ca}")],
            OnlyStoa,
        ),
        case(
            "no newline between",
            [&format!("{}{ca}", other.trim_end())],
            OnlyStoa,
        ),
        case("a key beside it", [&(key + &ca)], OnlyStoa),
        case("cut short", [&format!("{ca}{}", &other[..200])], Both),
        case(
            "cut in the middle",
            [&format!("{}\n{ca}", &other[..200])],
            Both,
        ),
        case("not base64", [&(other.replacen("MI", "M?", 1) + &ca)], Both),
        case("only a cut block", [&ca[..200]], Neither),
    ]
}

/// Restarts each server with the files of each case in place of `names`, and asks it with `works`.
fn compare<const N: usize>(
    pki: &Pki,
    (flags, names): (&str, [&str; N]),
    cases: &[Case<N>],
    works: impl Fn(&str) -> bool,
) {
    let mut wrong = Vec::new();
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let mut target = Target::prepare(kind, &[]).unwrap();
        let url = format!("https://127.0.0.1:{}", free_port().unwrap());
        let flags = format!(
            "{flags} {QUICK} --listen-client-urls {},{url}",
            target.endpoint()
        );
        let flags = flags.replace("DIR", &pki.0.dir().display().to_string());
        target.set_extra(&flags.split_whitespace().collect::<Vec<_>>());
        for (what, files, expected) in cases {
            target.kill();
            for (name, content) in names.iter().zip(files) {
                pki.write(name, content);
            }
            let started = target.restart();
            let alone = if target.is_stoa() { OnlyStoa } else { OnlyEtcd };
            if (started.is_ok() && works(&url)) != [Both, alone].contains(expected) {
                wrong.push(format!("{:?}: {what}: {started:?}", target.kind));
            }
        }
    }
    assert!(wrong.is_empty(), "{wrong:#?}");
}

#[test]
#[ignore = "tests/run release"]
fn key_pairs_are_read_as_by_etcd() {
    let pki = Pki::new();
    let mut cases = key_types(&pki);
    cases.extend(key_files(&pki));
    let flags = "--cert-file DIR/tried.pem --key-file DIR/tried.key";
    // curl checks the handshake's signature even if it does not check the certificate.
    let answers = |url: &str, version: &str| {
        let mut curl = Command::new("curl");
        curl.args([
            "-ksf",
            "--ciphers",
            "DEFAULT@SECLEVEL=0",
            "--tls-max",
            version,
        ]);
        let output = curl.arg(format!("{url}/version")).output().unwrap();
        output.status.success()
    };
    let works = |url: &str| answers(url, "1.2") && answers(url, "1.3");
    compare(&pki, (flags, ["tried.pem", "tried.key"]), &cases, works);
}

#[test]
#[ignore = "tests/run compat"]
fn ca_files_are_read_as_by_etcd() {
    let pki = Pki::new();
    let flags = format!("{} --trusted-ca-file DIR/tried.pem", super::pki::SERVER);
    let works = |url: &str| pki.admits(url, &["server"]);
    compare(&pki, (&flags, ["tried.pem"]), &ca_files(&pki), works);
}

#[test]
#[ignore = "tests/run compat"]
fn token_keys_may_be_mislabelled_or_lack_their_public_part() {
    let pki = Pki::new();
    pki.key("ec", P256);
    pki.openssl("ec -in ec.key -no_public -out ES256");
    pki.key("rsa", "RSA");
    let mislabelled = relabel(&pki.read("rsa.key"), "PRIVATE KEY", "RSA PRIVATE KEY");
    pki.write("RS256", mislabelled);
    for method in ["ES256", "RS256"] {
        let key = pki.0.file(method);
        let jwt = format!("jwt,sign-method={method},priv-key={}", key.display());
        let flags: Vec<&str> = QUICK.split(' ').chain(["--auth-token", &jwt]).collect();
        for kind in [Kind::Etcd, Kind::Stoa(1)] {
            Target::start(kind, &flags).unwrap();
        }
    }
}
