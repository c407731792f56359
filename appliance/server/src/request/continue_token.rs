//! The parameter `continue` of a list. It contains the revision of the list and the key after which the next page begins, as in
//! Kubernetes.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use serde::{Deserialize, Serialize};

/// Where the next page begins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ContinueToken {
    /// The revision of all pages.
    #[serde(rename = "rv")]
    pub(crate) revision: u64,
    /// The last key of the page before it, without the prefix of its kind.
    #[serde(rename = "start")]
    pub(crate) after: String,
    #[serde(rename = "v")]
    pub(crate) version: TokenVersion,
}

/// The format of the token, by its name in Kubernetes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum TokenVersion {
    #[default]
    #[serde(rename = "meta.k8s.io/v1")]
    V1,
}

impl ContinueToken {
    /// Reads the value of the parameter `continue`.
    pub(crate) fn parse(text: &str) -> Option<ContinueToken> {
        let json = BASE64_URL_SAFE_NO_PAD.decode(text.trim_end_matches('=')).ok()?;
        serde_json::from_slice(&json).ok()
    }
}

impl std::fmt::Display for ContinueToken {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let json = serde_json::to_vec(self).map_err(|_| std::fmt::Error)?;
        formatter.write_str(&BASE64_URL_SAFE_NO_PAD.encode(json))
    }
}
