//! Why Amazon did not do or say something: its own message, and what to do.

use std::time::Duration;

/// Of a call to RDS or CloudWatch.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// Built without the feature.
    #[error(
        "TAN0900: this build has no AWS support. Use a release ('make release'), or build with '--features aws'"
    )]
    NotBuilt,
    /// The SDK's chain found none.
    #[error(
        "TAN0901: no AWS region is set. Pass --region, set AWS_REGION, or set a region in the AWS profile"
    )]
    NoRegion,
    /// Likewise.
    #[error(
        "TAN0902: no AWS credentials were found: {0}. Attach an IAM role to this host, or set \
         AWS_PROFILE or AWS_ACCESS_KEY_ID"
    )]
    NoCredentials(String),
    /// It was not done.
    #[error("TAN0903: AWS refused {call} in {region}: {} ({code}). {}", .message.trim_end_matches('.'), advice(.call, .code))]
    Refused {
        /// As IAM names it, such as `rds:PromoteReadReplica`.
        call: &'static str,
        /// Where.
        region: String,
        /// Amazon's.
        code: String,
        /// Amazon's.
        message: String,
    },
    /// If it was a change, it may have been done.
    #[error(
        "TAN0904: AWS returned no valid response to {call} in {region}: {why}. Check 'tanist rds status' \
         before you retry"
    )]
    Unanswered {
        /// As IAM names it.
        call: &'static str,
        /// Where.
        region: String,
        /// What was seen.
        why: String,
    },
}

impl Error {
    /// Whether the instance or DB cluster does not exist.
    #[must_use]
    pub fn is_not_found(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if is_not_found(code))
    }

    /// Whether it was refused for what the instance is busy with.
    #[must_use]
    pub fn is_of_state(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if code.contains("State"))
    }

    /// Whether it would be refused again a minute later.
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

    /// Whether it was refused only because too much is asked.
    #[must_use]
    pub fn is_throttled(&self) -> bool {
        matches!(self, Self::Refused { code, .. } if is_throttled(code))
    }
}

/// The result of a call to AWS, if it comes within `limit`.
///
/// # Errors
/// The message of the call's error, or that the time ran out.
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

fn is_throttled(code: &str) -> bool {
    code.starts_with("Throttling") || code == "RequestLimitExceeded"
}

fn advice(call: &str, code: &str) -> String {
    let has = |words: &[&str]| words.iter().any(|word| code.contains(word));
    let advice = match code {
        _ if has(&["AccessDenied", "NotAuthorized"]) => {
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
