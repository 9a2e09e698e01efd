//! Conversion to and from JSON, covering every accepted input form.
#![allow(clippy::unwrap_used)]

use proto::etcdserverpb as pb;
use serde_json::{Value, json};

use super::*;

fn read<M: prost::Message + Default>(method: Method, json: Value) -> Result<M, String> {
    read_text(method, &json.to_string())
}

fn read_text<M: prost::Message + Default>(method: Method, json: &str) -> Result<M, String> {
    let message = Shape::of(method).unwrap().read(json.as_bytes())?;
    Ok(M::decode(message.as_slice()).unwrap())
}

#[test]
fn every_method_has_a_json_schema() {
    for method in Method::ALL {
        assert!(Shape::of(*method).is_some() || method.service().starts_with("grpc."));
    }
}

#[test]
fn all_protobuf_json_forms_are_accepted() {
    let forms = [
        json!({"key": "-_8=", "range_end": "+/8", "limit": 4, "sort_order": "DESCEND"}),
        json!({"key": "+/8=", "rangeEnd": "-_8", "limit": "4", "sortOrder": 2}),
        json!({"key": "+/8", "rangeEnd": "-_8", "limit": "4.0e0", "sortOrder": 2}),
        json!({"key": "+/8=\n\r\n\n", "rangeEnd": "-_\r\n8", "limit": "0.4e1", "sortOrder": 2}),
        json!({"key": "-_8", "range_end": "+/8=", "limit": 4.0, "sort_order": "DESCEND",
            "no_such_field": {"a": [1]}, "revision": null}),
    ];
    let want = pb::RangeRequest {
        key: Bytes::from_static(b"\xfb\xff"),
        range_end: Bytes::from_static(b"\xfb\xff"),
        limit: 4,
        sort_order: 2,
        ..Default::default()
    };
    for form in forms {
        assert_eq!(read(Method::KvRange, form), Ok(want.clone()));
    }
}

#[test]
fn invalid_field_error_has_path() {
    let cases = [
        (json!([]), "RangeRequest"),
        (
            json!({"key": 1}),
            "key: invalid type: a number, expected base64",
        ),
        (json!({"key": "+/8=\n"}), "key: illegal base64"),
        (json!({"key": "+_8="}), "key: illegal base64"),
        (json!({"key": "!"}), "key: illegal base64"),
        (
            json!({"limit": "x"}),
            "limit: the string \"x\" is not an integer",
        ),
        (json!({"limit": "+1"}), "limit: the string"),
        (json!({"limit": "01"}), "limit: the string"),
        (json!({"limit": " 1"}), "limit: the string"),
        (json!({"limit": "1 "}), "limit: the string"),
        (json!({"limit": "1,"}), "limit: the string"),
        (json!({"limit": 1.5}), "limit: invalid type: a number"),
        (json!({"limit": "9223372036854775808"}), "limit"),
        (
            json!({"serializable": "true"}),
            "serializable: invalid type: a string",
        ),
    ];
    for (form, says) in cases {
        let refused = read::<pb::RangeRequest>(Method::KvRange, form).unwrap_err();
        assert!(refused.contains(says), "{refused}");
    }
    for (text, says) in [
        (r#"{"key":"YQ==","key":"YQ=="}"#, "duplicate field \"key\""),
        (
            r#"{"range_end":"","rangeEnd":null}"#,
            "duplicate field \"rangeEnd\"",
        ),
        (r#"{"limit":1e400}"#, "out of range"),
    ] {
        let refused = read_text::<pb::RangeRequest>(Method::KvRange, text).unwrap_err();
        assert!(refused.contains(says), "{refused}");
    }
    let deep = format!(
        "{}{}",
        r#"{"success":[{"request_txn":"#.repeat(200),
        "}]}".repeat(200)
    );
    let refused = read_text::<pb::TxnRequest>(Method::KvTxn, &deep).unwrap_err();
    assert!(refused.contains("recursion limit"), "{refused}");
    let both = json!({"success": [{"request_put": {}, "request_range": {}}]});
    let refused = read::<pb::TxnRequest>(Method::KvTxn, both).unwrap_err();
    assert!(refused.contains("already set"), "{refused}");
}

/// Unknown fields and nulls are ignored.
#[test]
fn unknown_fields_are_ignored() {
    let text = r#"{"foo":1e400,"foo":2,"revision":null,"key":"YQ==","bar":[{"a":1e999}],
        "sort_order":"UP"}"#;
    let read: pb::RangeRequest = read_text(Method::KvRange, text).unwrap();
    assert_eq!((&read.key[..], read.sort_order), (&b"a"[..], 0));
}

#[test]
fn response_json_matches_etcd_gateway() {
    let kv = proto::mvccpb::KeyValue {
        key: "foo".into(),
        mod_revision: 3,
        ..Default::default()
    };
    let answer = pb::WatchResponse {
        header: Some(pb::ResponseHeader {
            cluster_id: u64::MAX,
            ..Default::default()
        }),
        events: vec![proto::mvccpb::Event {
            r#type: 1,
            kv: Some(kv),
            prev_kv: None,
        }],
        cancel_reason: "a\"b".into(),
        ..Default::default()
    };
    let shape = Shape::of(Method::Watch).unwrap();
    let written = shape.write(prost::Message::encode_to_vec(&answer).into());
    let want = r#"{"header":{"cluster_id":"18446744073709551615"},"cancel_reason":"a\"b",
        "events":[{"type":"DELETE","kv":{"key":"Zm9v","mod_revision":"3"}}]}"#;
    let want: String = want.split("\n        ").collect();
    assert_eq!(String::from_utf8(written.unwrap()).unwrap(), want);
}

#[test]
fn concatenated_values_parse_until_error() {
    let mut values = Values::new(Bytes::from_static(b" {\"a\":1e999}\n2 {x} 3"));
    let mut next = || {
        let value = values.read_next()?;
        let text = value.map(|text| String::from_utf8(text.to_vec()).unwrap());
        Ok::<_, String>(text.map(|text| text.trim().to_owned()))
    };
    assert_eq!(next(), Ok(Some("{\"a\":1e999}".to_owned())));
    assert_eq!(next(), Ok(Some("2".to_owned())));
    assert!(next().is_err());
    assert_eq!(next(), Ok(None));
}

#[test]
fn large_response_is_written_in_bounded_steps() {
    let kv = |n: i64| proto::mvccpb::KeyValue {
        key: format!("key{n}").into(),
        value: vec![b'v'; 100].into(),
        mod_revision: n,
        ..Default::default()
    };
    let range = pb::RangeResponse {
        kvs: (0..1000).map(kv).collect(),
        count: 1000,
        ..Default::default()
    };
    let inner = pb::response_op::Response::ResponseRange(range);
    let answer = pb::TxnResponse {
        responses: vec![
            pb::ResponseOp {
                response: Some(inner),
            },
            pb::ResponseOp { response: None },
        ],
        succeeded: true,
        ..Default::default()
    };
    let answer = Bytes::from(prost::Message::encode_to_vec(&answer));
    let shape = Shape::of(Method::KvTxn).unwrap();
    let mut writing = shape.writing(answer.clone());
    let mut steps = 1;
    while writing.step(1000).unwrap() {
        steps += 1;
    }
    let text = writing.finish();
    // A 100-byte value is 136 bytes in base64, and its entry adds about 50.
    assert!(
        (text.len() / 1300..=text.len() / 1000 + 1).contains(&steps),
        "{steps} steps"
    );
    assert_eq!(text, shape.write(answer).unwrap());
    let read: Value = serde_json::from_slice(&text).unwrap();
    assert_eq!(read["responses"][1], json!({}));
    let range = &read["responses"][0]["response_range"];
    assert_eq!(
        (&range["count"], range["kvs"].as_array().unwrap().len()),
        (&json!("1000"), 1000)
    );
    assert_eq!(range["kvs"][999]["mod_revision"], json!("999"));
    assert_eq!(read["succeeded"], json!(true));
}

#[test]
fn malformed_response_is_an_error() {
    let shape = Shape::of(Method::KvRange).unwrap();
    for broken in [&b"\x0a\x05ab"[..], b"\x0a\xff", b"\x18"] {
        assert!(shape.write(Bytes::copy_from_slice(broken)).is_err());
    }
}
