//! Exchanges one signed message (RFC 8945) with a name server.

use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use hickory_proto::op::{Message, ResponseCode};
use hickory_proto::rr::{Name, TSigner};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::time::timeout;

const ANSWER_LIMIT: Duration = Duration::from_secs(3);

/// The key shared with the name server.
#[derive(Clone, derive_more::Debug)]
#[debug("Key({})", _0.signer_name())]
pub struct TsigKey(TSigner);

impl TsigKey {
    /// Parses the output of `tsig-keygen`: `key "tanist" { algorithm hmac-sha256; secret "…"; };`. Errors
    /// never quote the secret.
    pub fn parse(text: &str) -> Result<Self, String> {
        use base64::Engine;
        let is_end = |c: char| c.is_whitespace() || "\"{};".contains(c);
        let words: Vec<&str> = text.split(is_end).filter(|word| !word.is_empty()).collect();
        let after = |word: &str| {
            let at = words.iter().position(|w| *w == word).and_then(|at| words.get(at + 1));
            at.copied().ok_or_else(|| {
                format!("the key file has no '{word}' statement: generate the file with 'tsig-keygen tanist'")
            })
        };
        let name = Name::from_ascii(after("key")?).map_err(|_| "the key name is invalid".to_string())?;
        let algorithm = match after("algorithm")?.to_ascii_lowercase().as_str() {
            "hmac-sha256" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha256,
            "hmac-sha384" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha384,
            "hmac-sha512" => hickory_proto::rr::rdata::tsig::TsigAlgorithm::HmacSha512,
            _ => {
                return Err(
                    "the key algorithm is not supported: use hmac-sha256, hmac-sha384 or hmac-sha512".into(),
                );
            }
        };
        let secret = base64::engine::general_purpose::STANDARD.decode(after("secret")?);
        let secret = secret.map_err(|_| "the key secret is not valid base64".to_string())?;
        // Allow five minutes of clock skew, as BIND does.
        TSigner::new(secret, algorithm, name, 300).map(Self).map_err(|e| e.to_string())
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum UpdateError {
    #[error("the key is not allowed to update these names (REFUSED); check the zone's update-policy")]
    Refused,
    #[error(
        "the server does not recognize the key or the zone (NOTAUTH); check dns_update.key_file, dns_update.zone and the clocks"
    )]
    NotAuthorized,
    #[error(
        "'primary', 'replica' or '_postgresql._tcp' has a CNAME or other records that Tanist did not create; remove them, or change dns_update.below"
    )]
    Occupied,
    #[error("{0}")]
    Other(String),
}

fn other(why: impl ToString) -> UpdateError {
    UpdateError::Other(why.to_string())
}

/// Returns whether the prerequisites of the update held.
pub(super) async fn send_signed(
    server: SocketAddr,
    key: &TsigKey,
    mut message: Message,
) -> Result<bool, UpdateError> {
    let now_s = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_secs();
    let verifier = message.finalize(&key.0, now_s).map_err(other)?;
    let request = message.to_vec().map_err(other)?;
    let answer = timeout(ANSWER_LIMIT, exchange(server, &request)).await;
    let answer = answer.map_err(|_| other("the request timed out"))?.map_err(other)?;
    let response = Message::from_vec(&answer).map_err(|_| other("could not parse the response"))?;
    match response.metadata.response_code {
        ResponseCode::NoError => {
            // Verify the signature, because an unsigned success could be forged.
            let mut verifier = verifier.ok_or_else(|| other("the update was not signed"))?;
            let unsigned = |_| other("the response is not signed with the key in dns_update.key_file");
            verifier.verify(&answer).map_err(unsigned)?;
            Ok(true)
        }
        ResponseCode::YXRRSet | ResponseCode::NXRRSet => Ok(false),
        ResponseCode::NotAuth => Err(UpdateError::NotAuthorized),
        ResponseCode::Refused => Err(UpdateError::Refused),
        ResponseCode::NotZone => Err(other("the managed names are outside the zone (NOTZONE)")),
        code => Err(other(format!("the server returned {code}"))),
    }
}

async fn exchange(server: SocketAddr, request: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(request.len()).map_err(std::io::Error::other)?;
    stream.write_all(&[length.to_be_bytes().as_slice(), request].concat()).await?;
    let mut answer = vec![0; usize::from(stream.read_u16().await?)];
    stream.read_exact(&mut answer).await?;
    Ok(answer)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bind_key_file_is_parsed_without_leaking_the_secret() {
        let good = "key \"tanist\" {\n\talgorithm hmac-sha256;\n\tsecret \"c2VjcmV0\";\n};\n";
        assert_eq!(format!("{:?}", TsigKey::parse(good).unwrap()), "Key(tanist.)");
        for bad in ["", "key tanist {};", &good.replace("sha256", "md5"), &good.replace("c2VjcmV0", "not!")] {
            let why = TsigKey::parse(bad).unwrap_err();
            assert!(!why.contains("c2VjcmV0"), "{why}");
        }
    }
}
