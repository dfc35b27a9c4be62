//! Errors from RDS and CloudWatch calls, with advice for the user.

use std::time::Duration;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// This build lacks the `aws` feature.
    #[error(
        "TAN0900: this build has no AWS support. Use a release ('make release'), or build with '--features aws'"
    )]
    NotBuilt,
    #[error(
        "TAN0901: no AWS region is set. Pass --region, set AWS_REGION, or set a region in the AWS profile"
    )]
    NoRegion,
    #[error(
        "TAN0902: no AWS credentials were found: {0}. Attach an IAM role to this host, or set \
         AWS_PROFILE or AWS_ACCESS_KEY_ID"
    )]
    NoCredentials(String),
    /// AWS rejected the request, so nothing changed.
    #[error("TAN0903: AWS refused {call} in {region}: {} ({code}). {}", .message.trim_end_matches('.'), advice(.call, .code))]
    Refused {
        /// The IAM action, such as `rds:PromoteReadReplica`.
        call: &'static str,
        region: String,
        code: String,
        message: String,
    },
    /// The outcome is unknown, so a requested change may have been made.
    #[error(
        "TAN0904: AWS returned no valid response to {call} in {region}: {why}. Check 'tanist rds status' \
         before you retry"
    )]
    Unanswered { call: &'static str, region: String, why: String },
}

impl Error {
    /// Whether the instance or DB cluster does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if is_not_found(code))
    }

    /// The IAM action, if the request was refused for lack of permission.
    #[must_use]
    pub fn denied_call(&self) -> Option<&'static str> {
        match self {
            Self::Refused { call, code, .. } if is_denied(code) => Some(call),
            _ => None,
        }
    }

    /// Whether the request was refused because of the instance's current state.
    #[must_use]
    pub fn is_of_state(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code.contains("State"))
    }

    /// Whether the refusal is permanent, so that a retry would not help.
    #[must_use]
    pub fn is_lasting(&self) -> bool {
        matches!(self, Self::Refused { .. }) && !self.is_of_state() && !self.is_throttled()
    }

    /// Whether the storage settings of the request can be the reason for the refusal.
    ///
    /// RDS reports most invalid settings under two general codes, without naming the parameter reliably.
    #[must_use]
    pub fn may_concern_storage(&self) -> bool {
        let words = ["InvalidParameter", "Storage", "Iops"];
        matches!(self, Self::Refused { code, .. } if words.iter().any(|word| code.contains(word)))
    }

    #[must_use]
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if is_throttled(code))
    }
}

/// Applies a timeout to an AWS call, and converts either failure to a message.
pub async fn answer_within<T>(
    limit: Duration,
    call: impl Future<Output = Result<T, Error>>,
) -> Result<T, String> {
    let late = |_| format!("AWS did not respond within {limit:?}");
    tokio::time::timeout(limit, call).await.map_err(late)?.map_err(|why| why.to_string())
}

fn is_not_found(code: &str) -> bool {
    code.starts_with("DBInstanceNotFound") || code.starts_with("DBClusterNotFound")
}

fn is_denied(code: &str) -> bool {
    code.contains("AccessDenied") || code.contains("NotAuthorized")
}

fn is_throttled(code: &str) -> bool {
    code.starts_with("Throttling") || code == "RequestLimitExceeded"
}

fn advice(call: &str, code: &str) -> String {
    let has = |words: &[&str]| words.iter().any(|word| code.contains(word));
    let advice = match code {
        _ if is_denied(code) => {
            return format!("Allow {call} in the IAM policy of this role or user");
        }
        _ if is_not_found(code) => {
            "Run 'tanist rds list' to see the databases in this region; for another region, pass --region or an ARN"
        }
        _ if is_throttled(code) => "The account's requests are being throttled; retry in a minute",
        _ if has(&["Token", "Signature", "Expired"]) => "Renew the credentials and check this host's clock",
        _ if has(&["Quota"]) => "Delete unused resources, or request an increase in Service Quotas",
        _ if has(&["Insufficient"]) => "Choose another instance class or Availability Zone",
        _ if has(&["AlreadyExists"]) => "Choose another name",
        _ if has(&["State"]) => {
            "Check the instance state with 'tanist rds status'; most changes require 'available'"
        }
        _ => "The request changed nothing; fix the reported problem and retry",
    };
    advice.to_string()
}
