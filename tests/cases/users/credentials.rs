//! A token that cannot be used fails the call. It does not give way to another token or to the name
//! in the client's certificate.

use std::sync::Arc;

use prost::Message;
use testkit::call::{answer, framed, request};
use testkit::client::pair;
use tests::tls_client;

use super::*;

const INVALID: &str = "etcdserver: invalid auth token";
const NOBODY: &str = "etcdserver: user name is empty";
const DENIED: &str = "etcdserver: permission denied";

/// Puts a key that only root may write, showing root's certificate. Returns the error message.
async fn put(server: &TlsServer, authority: &TestCa, headers: &[(&str, &[u8])]) -> String {
    let address = server.url.strip_prefix("https://").unwrap();
    let tcp = tokio::net::TcpStream::connect(address).await.unwrap();
    let mut config = tls_client::config(authority, Some("root"));
    config.alpn_protocols = vec![b"h2".to_vec()];
    let connector = tokio_rustls::TlsConnector::from(Arc::new(config));
    let tls = connector.connect("127.0.0.1".try_into().unwrap(), tcp);
    let (client, connection) = h2::client::handshake(tls.await.unwrap()).await.unwrap();
    tokio::spawn(connection);
    let mut head = request(address, "/etcdserverpb.KV/Put", &[]);
    for (name, value) in headers {
        head = head.header(*name, *value);
    }
    let mut client = client.ready().await.unwrap();
    let (response, mut body) = client.send_request(head.body(()).unwrap(), false).unwrap();
    let message = framed(&pair("b", "1").encode_to_vec());
    body.send_data(message, true).unwrap();
    answer(response).await.unwrap().status().1.to_owned()
}

#[test]
#[ignore = "tests/run compat"]
fn an_unusable_token_does_not_fall_back_to_other_credentials() {
    let authority = TestCa::new();
    authority.make("s", 1, &["127.0.0.1"]);
    authority.make("root", 2, &[]);
    let flags = "--cert-file DIR/s.pem --key-file DIR/s.key --trusted-ca-file DIR/ca.pem \
                 --client-cert-auth --bcrypt-cost 4";
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let server = TlsServer::start(&kind, &authority, flags);
        run(async {
            secure(&connect(&server.target).await).await;
            let root = log_in(&server.target, "root").await.unwrap().as_bytes();
            let ann = log_in(&server.target, "ann").await.unwrap().as_bytes();
            let (long, gateway) = (&[b'x'; 5000][..], ("grpcgateway-accept", &b"*/*"[..]));
            let mut wrong = Vec::new();
            for (at, (headers, expected)) in [
                (vec![], ""),
                (vec![("token", ann)], DENIED),
                (vec![("token", long)], INVALID),
                (vec![("authorization", long)], INVALID),
                (vec![("token", long), ("authorization", root)], INVALID),
                (vec![("token", "\u{e9}".as_bytes())], INVALID),
                (vec![("token", b"")], INVALID),
                (vec![("token", ann), ("token", root)], DENIED),
                (
                    vec![("authorization", ann), ("authorization", root)],
                    DENIED,
                ),
                (vec![gateway], NOBODY),
                (vec![gateway, ("token", root)], ""),
            ]
            .into_iter()
            .enumerate()
            {
                let found = put(&server, &authority, &headers).await;
                wrong.extend((found != expected).then_some((at, found)));
            }
            assert_eq!(wrong, [], "{kind:?}");
        });
    }
}

#[test]
#[ignore = "tests/run compat"]
fn empty_token_type_rejects_logins() {
    for kind in [Kind::Etcd, Kind::Stoa(1)] {
        let flags = ["--bcrypt-cost=4", "--auth-token="];
        let target = Target::start(kind, &flags).unwrap();
        run(async {
            secure(&connect(&target).await).await;
            let refusal = log_in(&target, "root").await.unwrap_err().message;
            assert!(refusal.contains("authentication failed"), "{refusal}");
        });
    }
}
