//! Gives etcd and Stoa the same client chains, and expects the same verdict on each.

use rustls::version::{TLS12, TLS13};
use testkit::target::Kind;
use tests::authority::TlsServer;

use super::pki::{CA, P256, Pki, QUICK, SERVER, Spec};

/// Each is tried in a leaf, in an intermediate and in a root.
const EXTENSIONS: &[&str] = &[
    "",
    "basicConstraints=CA:false",
    "basicConstraints=CA:true",
    "basicConstraints=critical,CA:true,pathlen:0",
    "basicConstraints=critical,CA:true,pathlen:1",
    "keyUsage=digitalSignature",
    "keyUsage=critical,keyEncipherment,cRLSign",
    "keyUsage=critical,keyCertSign",
    "keyUsage=DER:030100",
    "extendedKeyUsage=serverAuth",
    "extendedKeyUsage=critical,clientAuth",
    "extendedKeyUsage=anyExtendedKeyUsage",
    "extendedKeyUsage=codeSigning,1.2.3.4",
    "extendedKeyUsage=DER:3000",
    "certificatePolicies=critical,1.2.3.4",
    "policyConstraints=requireExplicitPolicy:0",
    "policyConstraints=critical,inhibitPolicyMapping:0",
    "policyMappings=critical,1.2.3.4:1.2.3.5",
    "inhibitAnyPolicy=critical,0",
    "1.2.3.4=DER:0500",
    "1.2.3.4=critical,DER:0500",
    "nsCertType=critical,client",
    "issuerAltName=critical,DNS:a.test",
    "crlDistributionPoints=critical,URI:http://a.test/crl",
    "authorityInfoAccess=OCSP;URI:http://a.test",
    "subjectAltName=critical,URI:spiffe://a.test/b",
    "subjectAltName=critical,RID:1.2.3.4",
    "subjectAltName=otherName:1.2.3.4;UTF8:a",
    "nameConstraints=permitted;dirName:directory",
    "nameConstraints=critical,permitted;dirName:directory",
    "nameConstraints=critical,permitted;URI:.a.test",
];

/// Go cannot parse these. Each is tried in a leaf, in an intermediate and beside a valid chain.
const MALFORMED: &[&str] = &[
    "subjectKeyIdentifier=critical,hash",
    "authorityKeyIdentifier=critical,keyid:always",
    "authorityInfoAccess=critical,OCSP;URI:http://a.test",
    "authorityInfoAccess=DER:0500",
    "crlDistributionPoints=DER:0500",
    "keyUsage=DER:0500",
    "extendedKeyUsage=DER:30020500",
    "basicConstraints=DER:30060101ff0201ff",
    "certificatePolicies=1.2.3.4,1.2.3.4",
    "policyConstraints=DER:0500",
    "subjectAltName=DER:30058703010203",
    "subjectAltName=DER:30048202c3a4",
    "subjectAltName=URI:https://a..test/",
    "subjectAltName=URI:https://a.test:port/",
    "nameConstraints=DER:3000",
    "nameConstraints=DER:3004a0020500",
    "nameConstraints=permitted;DNS:a.test.",
    "nameConstraints=permitted;URI:10.0.0.1",
    "nameConstraints=permitted;IP:10.0.0.0/255.0.255.0",
];

/// Each is tried in an intermediate above each of [`NAMES`].
const CONSTRAINTS: &[&str] = &[
    "permitted;DNS:a.test",
    "permitted;DNS:.a.test",
    "excluded;DNS:x.a.test",
    "permitted;IP:10.0.0.0/255.128.0.0",
    "excluded;IP:10.0.0.0/255.0.0.0",
    "permitted;URI:.a.test",
    "permitted;URI:a.test,excluded;URI:x.a.test",
    "permitted;email:a.test",
    "excluded;email:ann@a.test",
];

const NAMES: &[&str] = &[
    "DNS:a.test",
    "DNS:X.A.test",
    "DNS:*.a.test",
    "DNS:xa.test",
    "DNS:a.test.",
    "DNS:y.a.test,DNS:b.test",
    "IP:10.1.2.3",
    "IP:10.200.2.3",
    "IP:::1",
    "URI:spiffe://a.test/b",
    "URI:https://ann@x.a.test:8/b",
    "URI:https://b.test/a.test",
    "URI:https://10.1.2.3/",
    "URI:urn:a:test",
    "email:ann@A.test",
    "email:ben@x.a.test",
    "email:nobody",
];

/// Each is tried in an intermediate above each of [`LEAF_POLICIES`], with and without a second
/// intermediate between them that maps a policy.
const CA_POLICIES: &[&str] = &[
    "policyConstraints=requireExplicitPolicy:1",
    "policyConstraints=requireExplicitPolicy:2|certificatePolicies=1.2.3",
    "policyConstraints=requireExplicitPolicy:0|certificatePolicies=1.2.3",
    "policyConstraints=requireExplicitPolicy:0|certificatePolicies=anyPolicy",
    "policyConstraints=requireExplicitPolicy:0,inhibitPolicyMapping:0|certificatePolicies=1.2.3",
    "policyConstraints=requireExplicitPolicy:0|certificatePolicies=1.2.3|inhibitAnyPolicy=0",
    "certificatePolicies=1.2.3|policyMappings=1.2.3:anyPolicy",
];

const LEAF_POLICIES: &[&str] = &[
    "keyUsage=digitalSignature",
    "certificatePolicies=1.2.3",
    "certificatePolicies=1.2.4",
    "certificatePolicies=anyPolicy",
];

/// Keys, and the options with which each signs as a root.
const SIGNERS: &[(&str, &[&str])] = &[
    (P256, &["-sha1", "-sha224", "-sha384", "-sha512"]),
    ("EC -pkeyopt ec_paramgen_curve:P-384", &["-sha256"]),
    ("EC -pkeyopt ec_paramgen_curve:P-521", &["-sha256"]),
    ("ED25519", &[""]),
    (
        "RSA -pkeyopt rsa_keygen_bits:1024",
        &["-sha1", "-sha256", "-sha512", PSS],
    ),
    (
        "RSA -pkeyopt rsa_keygen_bits:2056 -pkeyopt rsa_keygen_pubexp:3",
        &[
            "-md5",
            "-sha384",
            PSS,
            "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:20",
        ],
    ),
];

const PSS: &str = "-sigopt rsa_padding_mode:pss -sigopt rsa_pss_saltlen:digest";

/// Keys that are only tried in an intermediate, since the test's client cannot sign with them.
const ODD_SIGNERS: &[&str] = &[
    "RSA -pkeyopt rsa_keygen_bits:768",
    "RSA-PSS -pkeyopt rsa_keygen_bits:1024",
    "ED448",
    "EC -pkeyopt ec_paramgen_curve:secp256k1",
    "EC -pkeyopt ec_paramgen_curve:P-256 -pkeyopt ec_param_enc:explicit",
    P224,
];

/// The one difference: Stoa has no P-224, which TLS 1.3 dropped, and refuses what it signed.
const P224: &str = "EC -pkeyopt ec_paramgen_curve:P-224";

const LEAF: Spec<'_> = Spec {
    common_name: "leaf",
    key: "leaf",
    issuer: Some("middle"),
    extensions: "keyUsage=digitalSignature",
    options: "",
};

const MIDDLE: Spec<'_> = Spec {
    common_name: "middle",
    key: "middle",
    issuer: Some("root"),
    extensions: CA,
    options: "",
};

const ROOT: Spec<'_> = Spec {
    common_name: "root",
    key: "root",
    issuer: None,
    extensions: CA,
    options: "",
};

/// The chains to present, each with a description, and the roots to trust.
struct Collection {
    pki: Pki,
    chains: Vec<(String, Vec<String>)>,
    trusted: String,
    issued: usize,
}

impl Collection {
    fn new() -> Self {
        let pki = Pki::new();
        for (name, spec) in [("root", ROOT), ("middle", MIDDLE), ("leaf", LEAF)] {
            pki.key(name, P256);
            pki.issue(name, spec);
        }
        Self {
            trusted: pki.read("root.pem"),
            pki,
            chains: Vec::new(),
            issued: 0,
        }
    }

    /// Returns the certificate's name.
    fn issue(&mut self, spec: Spec<'_>) -> String {
        self.issued += 1;
        let name = format!("c{}", self.issued);
        self.pki.issue(&name, spec);
        name
    }

    fn leaf(&mut self, extensions: &str) -> String {
        self.issue(Spec { extensions, ..LEAF })
    }

    /// All intermediates have one subject and key, so each fits above every leaf.
    fn middle(&mut self, extensions: &str) -> String {
        let extensions = &as_ca(extensions);
        self.issue(Spec {
            extensions,
            ..MIDDLE
        })
    }

    /// Trusts a new root, and returns an intermediate that it signed with `options`.
    fn below_root(&mut self, spec: Spec<'_>, options: &str) -> String {
        let common_name = &format!("root{}", self.issued);
        let root = self.issue(Spec {
            common_name,
            ..spec
        });
        self.trust(&root);
        let issuer = Some(root.as_str());
        self.issue(Spec {
            issuer,
            options,
            ..MIDDLE
        })
    }

    fn trust(&mut self, name: &str) {
        self.trusted += &self.pki.read(&format!("{name}.pem"));
    }

    fn add(&mut self, description: impl Into<String>, chain: &[&str]) {
        let chain = chain.iter().map(|name| (*name).to_owned()).collect();
        self.chains.push((description.into(), chain));
    }

    fn add_extensions(&mut self) {
        for extension in EXTENSIONS.iter().chain(MALFORMED) {
            let (leaf, middle) = (self.leaf(extension), self.middle(extension));
            self.add(format!("leaf: {extension}"), &[&leaf, "middle"]);
            self.add(format!("intermediate: {extension}"), &["leaf", &middle]);
            self.add(format!("spare: {extension}"), &["leaf", &middle, "middle"]);
        }
        for extension in EXTENSIONS {
            let extensions = &as_ca(extension);
            let middle = self.below_root(Spec { extensions, ..ROOT }, "");
            self.add(format!("root: {extension}"), &["leaf", &middle]);
        }
        for options in ["-days -1", "-set_serial -5", "-set_serial 0", "-sha1"] {
            let leaf = self.issue(Spec { options, ..LEAF });
            let middle = self.issue(Spec { options, ..MIDDLE });
            self.add(format!("leaf: {options}"), &[&leaf, "middle"]);
            self.add(format!("intermediate: {options}"), &["leaf", &middle]);
        }
        for options in ["-days -1", "-sha1"] {
            let middle = self.below_root(Spec { options, ..ROOT }, "");
            self.add(format!("root: {options}"), &["leaf", &middle]);
        }
    }

    fn add_name_constraints(&mut self) {
        let with = |name: &&str| self.leaf(&format!("subjectAltName={name}"));
        let leaves: Vec<_> = NAMES.iter().map(with).collect();
        for constraint in CONSTRAINTS {
            let middle = self.middle(&format!("nameConstraints=critical,{constraint}"));
            for (name, leaf) in NAMES.iter().zip(&leaves) {
                self.add(format!("{name} below {constraint}"), &[leaf, &middle]);
            }
        }
        let extensions = &as_ca("nameConstraints=permitted;DNS:a.test");
        let middle = self.below_root(Spec { extensions, ..ROOT }, "");
        for (name, leaf) in NAMES.iter().zip(&leaves) {
            self.add(format!("{name} below a constrained root"), &[leaf, &middle]);
        }
        let root = format!("c{}", self.issued - 1);
        let (issuer, extensions) = (Some(&*root), &as_ca("subjectAltName=DNS:b.test"));
        let outside = self.issue(Spec {
            issuer,
            extensions,
            ..MIDDLE
        });
        self.add(
            "an intermediate outside the constraints",
            &["leaf", &outside],
        );
    }

    fn add_policies(&mut self) {
        let lower = self.issue(Spec {
            common_name: "lower",
            issuer: Some("middle"),
            extensions: &as_ca("certificatePolicies=anyPolicy|policyMappings=1.2.3:1.2.4"),
            ..ROOT
        });
        let with = |extension: &&str| self.middle(extension);
        let middles: Vec<_> = CA_POLICIES.iter().map(with).collect();
        for extensions in LEAF_POLICIES {
            let (issuer, near) = (Some(&*lower), self.leaf(extensions));
            let far = self.issue(Spec {
                issuer,
                extensions,
                ..LEAF
            });
            for (policy, middle) in CA_POLICIES.iter().zip(&middles) {
                self.add(format!("{extensions} below {policy}"), &[&near, middle]);
                let mapped = format!("{extensions} mapped below {policy}");
                self.add(mapped, &[&far, &lower, middle]);
            }
        }
    }

    fn add_algorithms(&mut self) {
        for (number, (algorithm, all_options)) in SIGNERS.iter().enumerate() {
            let (key, other) = (&format!("k{number}"), &format!("other{number}"));
            self.pki.key(key, algorithm);
            self.pki.key(other, algorithm);
            self.pki
                .issue(&format!("holder{number}"), Spec { key, ..LEAF });
            for options in *all_options {
                let common_name = &format!("root{}", self.issued);
                let middle = self.below_root(Spec { key, ..ROOT }, options);
                self.add(format!("signed: {algorithm} {options}"), &["leaf", &middle]);
                let twin = self.issue(Spec {
                    common_name,
                    key: other,
                    ..ROOT
                });
                let issuer = Some(&*twin);
                let forged = self.issue(Spec {
                    issuer,
                    options,
                    ..MIDDLE
                });
                let description = format!("forged: {algorithm} {options}");
                self.add(description, &["leaf", &forged, &twin]);
            }
        }
        for algorithm in ODD_SIGNERS {
            self.pki.key("odd", algorithm);
            let middle = self.issue(Spec {
                key: "odd",
                ..MIDDLE
            });
            let issuer = Some(&*middle);
            let leaf = self.issue(Spec { issuer, ..LEAF });
            self.add(*algorithm, &[&leaf, &middle]);
        }
    }

    fn add_shapes(&mut self) {
        self.add("plain", &["leaf", "middle"]);
        self.add("no intermediate", &["leaf"]);
        self.add(
            "out of order",
            &["leaf", "root", "server", "middle", "middle"],
        );
        self.add("the root itself", &["root"]);
        self.add(
            "a stranger before a valid chain",
            &["server", "leaf", "middle"],
        );
        for extensions in [
            "",
            "basicConstraints=CA:false",
            "extendedKeyUsage=serverAuth",
        ] {
            let common_name = &format!("pinned{}", self.issued);
            let pinned = self.issue(Spec {
                common_name,
                extensions,
                ..LEAF
            });
            self.trust(&pinned);
            self.add(format!("trusted leaf: {extensions}"), &[&pinned]);
            let issuer = Some(&*pinned);
            let below = self.issue(Spec { issuer, ..LEAF });
            self.add(format!("below a trusted leaf: {extensions}"), &[&below]);
        }
        // Each certificate signs the next.
        let mut chain = vec!["middle".to_owned()];
        for depth in 0..8 {
            let (common_name, issuer) = (&format!("deep{depth}"), Some(&*chain[0]));
            chain.insert(
                0,
                self.issue(Spec {
                    common_name,
                    issuer,
                    ..ROOT
                }),
            );
        }
        self.chains
            .push(("eight intermediates".to_owned(), chain.clone()));
        chain[8] = self.middle("basicConstraints=CA:true,pathlen:6");
        self.chains
            .push(("one more than allowed".to_owned(), chain));
        let crossed = self.issue(Spec {
            issuer: Some("middle"),
            ..ROOT
        });
        self.add("a cycle", &["leaf", &crossed, "middle"]);
    }
}

/// Adds the CA flag, unless the extensions are about it or stand for version 1.
fn as_ca(extensions: &str) -> String {
    match extensions.is_empty() || extensions.starts_with("basicConstraints") {
        true => extensions.to_owned(),
        false => format!("{CA}|{extensions}"),
    }
}

fn verdicts(all: &Collection, url: &str) -> Vec<(String, bool)> {
    let mut verdicts = Vec::new();
    for (description, chain) in &all.chains {
        let chain: Vec<&str> = chain.iter().map(String::as_str).collect();
        verdicts.push((description.clone(), all.pki.admits(url, &chain)));
    }
    for (number, (algorithm, _)) in SIGNERS.iter().enumerate() {
        let chain = [&format!("holder{number}"), "middle"];
        for version in [&TLS12, &TLS13] {
            for key in ["holder", "other"] {
                let file = format!("{key}{number}");
                let is_admitted = all.pki.admits_with(url, &chain, &file, version);
                assert!(!is_admitted || key == "holder", "{algorithm}: wrong key");
                verdicts.push((format!("{key} of {algorithm}, {version:?}"), is_admitted));
            }
        }
    }
    verdicts
}

#[test]
#[ignore = "tests/run compat"]
fn client_chain_validation_matches_etcd() {
    let mut all = Collection::new();
    all.add_extensions();
    all.add_name_constraints();
    all.add_policies();
    all.add_algorithms();
    all.add_shapes();
    all.pki.write("trusted.pem", &all.trusted);
    let flags = format!("{SERVER} {QUICK} --trusted-ca-file DIR/trusted.pem");
    let judge = |kind| verdicts(&all, &TlsServer::start(&kind, &all.pki.0, &flags).url);
    let theirs = judge(Kind::Etcd);
    let ours = judge(Kind::Stoa(1));
    let admitted = theirs
        .iter()
        .filter(|(_, is_admitted)| *is_admitted)
        .count();
    let total = theirs.len();
    assert!(
        (total / 4..3 * total / 4).contains(&admitted),
        "{admitted} of {total}"
    );
    let different = ours
        .iter()
        .zip(&theirs)
        .filter(|(ours, theirs)| ours != theirs);
    let different: Vec<_> = different
        .map(|((what, ours), _)| (what.as_str(), *ours))
        .collect();
    assert!(
        different == [(P224, false)],
        "Stoa's verdicts that are not etcd's, of {total}: {different:#?}"
    );
}
