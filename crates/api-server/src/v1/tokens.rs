//! `/v1/tokens`: named API tokens.

use api::requests::tokens::{IssuedToken, TokenBody, TokenSummary};
use axum::http::StatusCode;
use cluster::command::Change;
use cluster::policy::token::ApiToken;

use crate::ApiState;
use crate::reply::{CommandResult, HttpResult, Request, done, problem, submit};
use agent::base::clock;
use agent::base::digest::sha256;

pub(crate) async fn list_tokens(api: ApiState, _: Request) -> HttpResult<Vec<TokenSummary>> {
    let summary = |(name, token): (&String, &ApiToken)| {
        let ApiToken { role, created_ms, expires_ms, .. } = *token;
        TokenSummary { name: name.clone(), role, created_ms, expires_ms }
    };
    Ok(api.store.state().tokens.iter().map(summary).collect())
}

pub(crate) async fn create_token(
    api: ApiState,
    name: String,
    request: Request<TokenBody>,
) -> HttpResult<IssuedToken> {
    let TokenBody { role, expires_ms } = request.required_body("Send the role: read, operate or admin")?;
    let mut random = [0; 32];
    getrandom::fill(&mut random).map_err(|why| {
        let what = format!("could not generate random bytes: {why}");
        problem(StatusCode::INTERNAL_SERVER_ERROR, "TAN0141", &what, "Try again")
    })?;
    let secret = hex::encode(random);
    let token =
        ApiToken { role, sha256: sha256(secret.as_bytes()), created_ms: clock::unix_ms(), expires_ms };
    submit(&api, Change::CreateToken { name: name.clone(), token }).await?;
    Ok(IssuedToken { name, token: secret })
}

pub(crate) async fn revoke_token(api: ApiState, name: String, _: Request) -> CommandResult {
    let state = submit(&api, Change::RevokeToken { name: name.clone() }).await?;
    Ok(done(&state, format!("token {name} is revoked"), false))
}
