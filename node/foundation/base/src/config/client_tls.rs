//! Checks the settings for TLS on the ports of etcd and Kafka.

use super::{ClientTls, Finding};
use serde::{Deserialize, Serialize};

/// What a connection needs before its first request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum TlsRequirement {
    /// Plain text is accepted, too.
    #[default]
    Nothing,
    Tls,
    /// Mutual TLS.
    Certificate,
}

impl ClientTls {
    /// As in etcd, the files that are named must be used, unless the operator says otherwise.
    pub fn requirement(&self) -> TlsRequirement {
        match (self.require, &self.ca_file, &self.cert_file) {
            (Some(requirement), _, _) => requirement,
            (None, Some(_), _) => TlsRequirement::Certificate,
            (None, None, Some(_)) => TlsRequirement::Tls,
            (None, None, None) => TlsRequirement::Nothing,
        }
    }

    pub(super) fn check(&self, found: &mut Vec<Finding>) {
        if self.cert_file.is_some() != self.key_file.is_some() {
            found.push(Finding::error(
                "client_tls.key_file",
                "a certificate and its private key must be set together",
                "set both client_tls.cert_file and client_tls.key_file, or neither",
            ));
        }
    }
}
