//! Codes and texts as clients see them.

use super::*;

#[test]
fn errors_have_etcds_code_and_text() {
    let cases = [
        (
            Error::EmptyKey,
            Code::InvalidArgument,
            "etcdserver: key is not provided",
        ),
        (
            Error::Compacted,
            Code::OutOfRange,
            "etcdserver: mvcc: required revision has been compacted",
        ),
        (
            Error::LeaseNotFound,
            Code::NotFound,
            "etcdserver: requested lease not found",
        ),
        (
            Error::LeaseExists,
            Code::FailedPrecondition,
            "etcdserver: lease already exists",
        ),
        (
            Error::NoSpace,
            Code::ResourceExhausted,
            "etcdserver: mvcc: database space exceeded",
        ),
        (
            Error::LeaderChanged,
            Code::Unavailable,
            "etcdserver: leader changed",
        ),
        (
            Error::Corrupt,
            Code::DataLoss,
            "etcdserver: corrupt cluster",
        ),
    ];
    for (error, code, text) in cases {
        assert_eq!(Status::from(error), Status::new(code, text));
    }
}

#[test]
fn messages_are_percent_encoded() {
    for (text, encoded) in [
        ("plain text~", "plain text~"),
        ("50% \u{fc}\n\u{7f}", "50%25 %C3%BC%0A%7F"),
        ("a\r\nb: c", "a%0D%0Ab: c"),
    ] {
        let status = Status::new(Code::Unknown, text);
        assert_eq!(status.encoded_message(), encoded);
    }
}

#[test]
fn code_digits_match_discriminants() {
    for (i, code) in Code::ALL.into_iter().enumerate() {
        assert_eq!(code as usize, i);
        assert_eq!(code.digits(), i.to_string());
    }
}
