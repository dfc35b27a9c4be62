//! Checks Signature Version 4, of calls and of IAM tokens. Shares no code with the SDK that signs.

use std::collections::BTreeMap;

use axum::http::request::Parts;
use hmac::{Hmac, KeyInit as _, Mac};
use jiff::Timestamp;
use sha2::{Digest, Sha256};

use crate::error::{Error, Result};
use crate::{ACCESS_KEY_ID, SECRET_ACCESS_KEY};

const TOKEN_SECONDS_MAX: i64 = 900;
const SKEW_SECONDS_MAX: i64 = 300;

/// Verifies a call's signature and returns the region that it was signed for.
pub fn region(head: &Parts, body: &[u8]) -> Result<String> {
    let header =
        |name: &str| head.headers.get(name).and_then(|value| value.to_str().ok()).unwrap_or_default();
    let field = |name: &str| {
        let found = header("authorization").split([' ', ',']).find_map(|part| part.strip_prefix(name));
        found.ok_or(Error::new(403, "MissingAuthenticationToken", "Request is missing Authentication Token"))
    };
    let Some((ACCESS_KEY_ID, scope)) = field("Credential=")?.split_once('/') else {
        return Err(Error::new(
            403,
            "InvalidClientTokenId",
            "The security token included in the request is invalid.",
        ));
    };
    let names = field("SignedHeaders=")?;
    let line = |name| format!("{name}:{}\n", Vec::from_iter(header(name).split_whitespace()).join(" "));
    let headers: String = names.split(';').map(line).collect();
    let request = format!(
        "{}\n{}\n\n{headers}\n{names}\n{}",
        head.method,
        head.uri.path(),
        hex::encode(Sha256::digest(body))
    );
    if sign(&request, header("x-amz-date"), scope) != field("Signature=")? {
        let message = "The request signature we calculated does not match the signature you provided.";
        return Err(Error::new(403, "SignatureDoesNotMatch", message));
    }
    Ok(scope.split('/').nth(1).unwrap_or_default().into())
}

/// Whether `token` authenticates `user` at `endpoint`, which is `host:port`.
pub fn token_is_valid(token: &str, endpoint: &str, user: &str, region: &str, now: Timestamp) -> bool {
    let Some(query) = token.strip_prefix(&format!("{endpoint}/?")) else { return false };
    let fields: BTreeMap<_, _> = form_urlencoded::parse(query.as_bytes()).collect();
    let field = |name: &str| fields.get(name).map_or("", |value| value);
    let (Ok(signed), Ok(life)) = (field("X-Amz-Date").parse::<Timestamp>(), field("X-Amz-Expires").parse())
    else {
        return false;
    };
    let scope = format!("{}/{region}/rds-db/aws4_request", signed.strftime("%Y%m%d"));
    let pairs = fields.iter().filter(|(name, _)| *name != "X-Amz-Signature");
    let query = Vec::from_iter(pairs.map(|(name, value)| format!("{name}={}", encode(value)))).join("&");
    let request = format!("GET\n/\n{query}\nhost:{endpoint}\n\nhost\n{}", hex::encode(Sha256::digest("")));
    field("Action") == "connect"
        && field("DBUser") == user
        && field("X-Amz-Credential") == format!("{ACCESS_KEY_ID}/{scope}")
        && (-SKEW_SECONDS_MAX..=TOKEN_SECONDS_MAX.min(life)).contains(&(now.as_second() - signed.as_second()))
        && field("X-Amz-Signature") == sign(&request, field("X-Amz-Date"), &scope)
}

fn encode(text: &str) -> String {
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.~".contains(&byte);
    text.bytes()
        .map(|byte| if plain(byte) { char::from(byte).into() } else { format!("%{byte:02X}") })
        .collect()
}

fn sign(request: &str, date: &str, scope: &str) -> String {
    let text = format!("AWS4-HMAC-SHA256\n{date}\n{scope}\n{}", hex::encode(Sha256::digest(request)));
    let mac = |key: &[u8], text: &str| {
        Hmac::<Sha256>::new_from_slice(key)
            .expect("any length is a key")
            .chain_update(text)
            .finalize()
            .into_bytes()
    };
    let secret = format!("AWS4{SECRET_ACCESS_KEY}").into_bytes();
    hex::encode(mac(&scope.split('/').fold(secret, |key, part| mac(&key, part).to_vec()), &text))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Signed by botocore.
    const TOKEN: &str = "127.0.0.2:5432/?Action=connect&DBUser=u&X-Amz-Algorithm=AWS4-HMAC-SHA256\
        &X-Amz-Credential=testing%2F20261225%2Fus-east-1%2Frds-db%2Faws4_request\
        &X-Amz-Date=20261225T025111Z&X-Amz-Expires=900&X-Amz-SignedHeaders=host\
        &X-Amz-Signature=e3907799f115a56e2b1edea4dde904e4bda44d0d1715284bb9c57285158fa2c4";

    #[test]
    fn iam_token_is_limited_to_its_endpoint_user_region_and_lifetime() {
        let [last, late] = ["2026-12-25T03:06:11Z", "2026-12-25T03:06:12Z"].map(|time| time.parse().unwrap());
        let (here, region) = ("127.0.0.2:5432", "us-east-1");
        assert!(token_is_valid(TOKEN, here, "u", region, last));
        assert!(!token_is_valid(TOKEN, here, "u", region, late));
        assert!(!token_is_valid(TOKEN, here, "v", region, last));
        assert!(!token_is_valid(TOKEN, here, "u", "us-west-2", last));
        assert!(!token_is_valid(TOKEN, "127.0.0.3:5432", "u", region, last));
        assert!(!token_is_valid(&TOKEN.replace(":5432", ":5433"), "127.0.0.2:5433", "u", region, last));
    }
}
