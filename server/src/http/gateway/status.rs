//! The JSON for failures and for the messages of a stream, as etcd 3.7's gateway writes it.

use http::StatusCode;
use serde_json::json;

use crate::grpc::{Code, Kind, Status};

/// The status for invalid JSON or a schema mismatch. etcd's gateway uses Unknown on bidirectional
/// streams.
pub fn malformed(kind: Kind, error: String) -> Status {
    let code = match kind {
        Kind::Unary | Kind::ServerStream => Code::InvalidArgument,
        Kind::Bidi => Code::Unknown,
    };
    Status::new(code, error)
}

/// The status for a response that does not match its descriptor, which is a server bug.
pub fn internal(error: String) -> Status {
    Status::new(Code::Internal, error)
}

/// The HTTP status of a gRPC one, as grpc-gateway maps them.
pub fn http(code: Code) -> StatusCode {
    match code {
        Code::Ok => StatusCode::OK,
        Code::Canceled => StatusCode::REQUEST_TIMEOUT,
        Code::InvalidArgument | Code::FailedPrecondition | Code::OutOfRange => {
            StatusCode::BAD_REQUEST
        }
        Code::DeadlineExceeded => StatusCode::GATEWAY_TIMEOUT,
        Code::NotFound => StatusCode::NOT_FOUND,
        Code::AlreadyExists | Code::Aborted => StatusCode::CONFLICT,
        Code::PermissionDenied => StatusCode::FORBIDDEN,
        Code::ResourceExhausted => StatusCode::TOO_MANY_REQUESTS,
        Code::Unimplemented => StatusCode::NOT_IMPLEMENTED,
        Code::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
        Code::Unauthenticated => StatusCode::UNAUTHORIZED,
        Code::Unknown | Code::Internal | Code::DataLoss => StatusCode::INTERNAL_SERVER_ERROR,
    }
}

pub fn error(status: &Status) -> Vec<u8> {
    let (code, text) = (status.code as u8, json!(&*status.message));
    // There are no `details`: etcd's errors have none, and its gateway leaves out what is empty.
    format!(r#"{{"code":{code},"message":{text}}}"#).into_bytes()
}

/// The line that ends a stream that failed.
pub fn stream_error(status: &Status) -> Vec<u8> {
    let (code, http) = (status.code as u8, http(status.code));
    let body = json!({ "error": {
        "code": code,
        "grpc_code": code,
        "http_code": http.as_u16(),
        "message": &*status.message,
        "http_status": http.canonical_reason().unwrap_or_default(),
    }});
    body.to_string().into_bytes()
}
