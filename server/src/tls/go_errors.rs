//! Translates TLS errors to Go's wording, which operators know from etcd's logs and search for.

use std::io;

use rustls::{AlertDescription as Alert, CertificateError, Error};

/// The log message for a connection error.
pub fn of(error: &io::Error) -> String {
    let inner = error
        .get_ref()
        .and_then(|inner| inner.downcast_ref::<Error>());
    let known = match inner {
        Some(Error::AlertReceived(alert)) => {
            return format!("remote error: tls: {}", alert_text(*alert));
        }
        Some(Error::NoCertificatesPresented) => "tls: client didn't provide a certificate",
        Some(Error::InvalidCertificate(CertificateError::UnknownIssuer)) => {
            "tls: failed to verify certificate: x509: certificate signed by unknown authority"
        }
        Some(Error::InvalidCertificate(CertificateError::NotValidForName)) => {
            "client certificate authentication failed"
        }
        Some(Error::InvalidCertificate(
            CertificateError::Expired | CertificateError::NotValidYet,
        )) => {
            "tls: failed to verify certificate: x509: certificate has expired or is not yet valid"
        }
        Some(Error::InvalidCertificate(CertificateError::Other(why))) => {
            return format!("tls: failed to verify certificate: x509: {why}");
        }
        // rustls's own text, for a peer that exits without `close_notify`, links to its manual.
        _ if error.kind() == io::ErrorKind::UnexpectedEof => "connection closed by peer",
        _ => return error.to_string(),
    };
    known.to_owned()
}

fn alert_text(alert: Alert) -> String {
    let known = match alert {
        Alert::HandshakeFailure => "handshake failure",
        Alert::BadCertificate => "bad certificate",
        Alert::UnsupportedCertificate => "unsupported certificate",
        Alert::CertificateRevoked => "revoked certificate",
        Alert::CertificateExpired => "expired certificate",
        Alert::CertificateUnknown => "unknown certificate",
        Alert::UnknownCA => "unknown certificate authority",
        Alert::AccessDenied => "access denied",
        Alert::ProtocolVersion => "protocol version not supported",
        Alert::InternalError => "internal error",
        Alert::CertificateRequired => "certificate required",
        other => return format!("{other:?}"),
    };
    known.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tls_errors_match_go_wording() {
        let of = |error: Error| of(&io::Error::new(io::ErrorKind::InvalidData, error));
        let alert = Error::AlertReceived(Alert::BadCertificate);
        assert_eq!(of(alert), "remote error: tls: bad certificate");
        let refused = Error::InvalidCertificate(CertificateError::NotValidForName);
        assert_eq!(of(refused), "client certificate authentication failed");
        assert_eq!(super::of(&io::Error::other("else")), "else");
    }

    #[test]
    fn eof_is_reported_as_a_closed_connection() {
        let eof = io::Error::new(
            io::ErrorKind::UnexpectedEof,
            "no close_notify: see the manual",
        );
        assert_eq!(of(&eof), "connection closed by peer");
    }
}
