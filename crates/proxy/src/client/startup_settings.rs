//! Turns a startup message into the settings with which a direct session would begin.

use std::io;
use std::rc::Rc;
use std::sync::Arc;

use route::Settings;
use route::read_after::READ_AFTER;
use route::settings::{ROLE, SEED};
use wire::start::Startup;

use crate::auth::{LoginError, known_code};
use crate::net::origin::Origin;
use crate::pool::context::PoolContext;
use crate::pool::login_check::is_rejection;
use crate::pool::parameter_cache::ServerParameters;
use crate::pool::pooled::PooledServer;
use crate::pool::{Pool, open};
use crate::server::login::TOO_MANY_CONNECTIONS;
use crate::server::{ConnectError, QueryError};

pub(super) const APPLICATION_NAME: &str = "application_name";
const NAME_BYTES_MAX: usize = 63;
const DATE_STYLE: &str = "DateStyle";
/// PostgreSQL ignores these in a startup message. As a SET, they would fail or outlast RESET ALL.
const IGNORED: [&str; 5] = [
    SEED,
    "session_authorization",
    "transaction_deferrable",
    "transaction_isolation",
    "transaction_read_only",
];
/// Returns a row if `ALTER ROLE` or `ALTER DATABASE` has set the session's date style.
const HAS_DATE_STYLE: &str = "SET LOCAL search_path = pg_catalog; \
    SELECT FROM pg_db_role_setting, pg_stat_get_activity(pg_backend_pid()) \
    WHERE setdatabase IN (0, datid) AND setrole IN (0, usesysid) AND setconfig::text ~* 'datestyle='";

/// The maximum number of server connections on which a login tries to apply the startup settings.
const TRIES_MAX: u32 = 50;

/// Parses the session settings in the client's startup message.
pub(super) fn parse(startup: &Startup) -> Result<Settings, LoginError> {
    let pairs = startup.settings().map_err(|e| LoginError::Rejected(e.sqlstate(), e.to_string()))?;
    let mut settings = Settings::new();
    for pair in pairs {
        let text = |b| {
            String::from_utf8(b).map_err(|_| LoginError::new("22021", "startup parameter is not valid UTF-8"))
        };
        let lower = text(pair.name)?.to_ascii_lowercase();
        let name = canonical(&lower);
        let value = match name {
            _ if IGNORED.contains(&name) => continue,
            // Programs send their name in any encoding, and the server keeps only ASCII.
            APPLICATION_NAME => String::from_utf8_lossy(&pair.value[..pair.value.len().min(NAME_BYTES_MAX)])
                .replace(char::REPLACEMENT_CHARACTER, "?"),
            DATE_STYLE => {
                complete_date_style(text(pair.value)?, settings.get(name).map_or("", String::as_str))
            }
            _ => text(pair.value)?,
        };
        settings.insert(name.to_string(), value);
    }
    Ok(settings)
}

/// Adds the output format or the field order of the `earlier` value, if `later` names only the other.
fn complete_date_style(later: String, earlier: &str) -> String {
    let (format, order) = date_style_parts(&later);
    let inherited = match (format, order, date_style_parts(earlier)) {
        (None, _, (Some(format), _)) => format,
        (_, None, (_, Some(order))) => order,
        _ => return later,
    };
    format!("{later}, {inherited}")
}

/// The output format and the field order, as `check_datestyle` in commands/variable.c finds them.
fn date_style_parts(value: &str) -> (Option<&str>, Option<&str>) {
    let mut format = None;
    let mut order = None;
    for word in value.split(',').map(str::trim).filter(|word| !word.is_empty()) {
        match word.to_ascii_lowercase().as_str() {
            "iso" | "sql" | "postgres" | "postgresql" => format = Some(word),
            "german" => {
                format = Some(word);
                order = order.or(Some("DMY"));
            }
            _ => order = Some(word),
        }
    }
    (format, order)
}

fn is_printable(character: char) -> bool {
    character.is_ascii_graphic() || character == ' '
}

/// Appends the client's address in PgBouncer's format. The name is shortened, so that the server keeps the address.
pub(super) fn add_host(settings: &mut Settings, origin: &Origin) {
    let suffix =
        format!(" - {}", origin.addresses.0.map_or("unix".to_string(), |address| address.to_string()));
    let given = settings.get(APPLICATION_NAME).map_or("app", String::as_str);
    // PostgreSQL 16 and later expand any other byte to four.
    let printable = given.chars().map(|c| if is_printable(c) { c } else { '?' });
    let name: String = printable.take(NAME_BYTES_MAX.saturating_sub(suffix.len())).collect();
    settings.insert(APPLICATION_NAME.to_string(), name + &suffix);
}

/// The startup `application_name`; empty if it is missing or the settings are malformed.
pub(crate) fn application_name(startup: &Startup) -> String {
    let own = parse(startup).ok().and_then(|mut settings| settings.remove(APPLICATION_NAME));
    own.unwrap_or_default()
}

/// Restores the capitalization with which PostgreSQL reports a setting's name.
fn canonical(lower: &str) -> &str {
    match lower {
        "datestyle" => "DateStyle",
        "intervalstyle" => "IntervalStyle",
        "timezone" => "TimeZone",
        other => other,
    }
}

/// The ParameterStatus values for a client with these startup settings. New settings are first tried on a
/// server, which validates them and reports their canonical form. A partial date style in `settings` is completed.
pub(super) async fn login_parameters(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    settings: &mut Settings,
) -> Result<ServerParameters, LoginError> {
    let mut tried = settings.clone();
    // Leave `application_name` out of the cache key: any value is valid, and it varies between clients.
    let name = tried.remove(APPLICATION_NAME);
    // Leave `tanist.read_after` out of the cache key too: it is already validated, and changes constantly.
    tried.remove(READ_AFTER);
    // Check that the role can log in. Skip this if the pool has no server connection and no cached
    // parameters, because `try_settings` below then logs in anyway.
    if pool.share.taken() > 0 || pool.share.parameters.get(&tried).is_some() {
        pool.check_login().await.map_err(rejection)?;
    }
    let parameters = match pool.share.parameters.get(&tried) {
        // The membership in a role may have been revoked since.
        Some(known) if tried.contains_key(ROLE) => {
            pool.give_back(try_settings(ctx, pool, &Arc::new(tried)).await?);
            known
        }
        Some(known) => known,
        None => Box::pin(learn_parameters(ctx, pool, Arc::new(tried))).await?,
    };
    if let (Some(own), Some(complete)) = (settings.get_mut(DATE_STYLE), parameters.get(DATE_STYLE)) {
        own.clone_from(complete);
    }
    let Some(name) = name.filter(|name| parameters.get(APPLICATION_NAME) != Some(name)) else {
        return Ok(parameters);
    };
    let mut parameters = (*parameters).clone();
    parameters.insert(APPLICATION_NAME.to_string(), reported_name(&name, &parameters));
    Ok(Arc::new(parameters))
}

fn rejection(error: ConnectError) -> LoginError {
    LoginError::Rejected(known_code(&error.code), error.message)
}

/// An application name as the server reports it (`pg_clean_ascii` in common/string.c).
fn reported_name(name: &str, parameters: &Settings) -> String {
    // This parameter and the escapes both came with PostgreSQL 16.
    let escapes = parameters.contains_key("scram_iterations");
    let mut reported = String::new();
    for byte in name.bytes() {
        match char::from(byte) {
            character if is_printable(character) => reported.push(character),
            _ if escapes => reported += &format!("\\x{byte:02x}"),
            _ => reported.push('?'),
        }
    }
    reported
}

async fn learn_parameters(
    ctx: &Rc<PoolContext>,
    pool: &Rc<Pool>,
    settings: Arc<Settings>,
) -> Result<ServerParameters, LoginError> {
    let mut server = try_settings(ctx, pool, &settings).await?;
    let mut reported = server.backend.reported.clone();
    // SET completes a date style from the role's or the database's, but a login from the configuration file's,
    // which only a login can reveal. pgJDBC sends `ISO` alone.
    if let Some(style) = settings.get(DATE_STYLE)
        && !matches!(date_style_parts(style), (Some(_), Some(_)))
        && pool
            .query_idle(ctx, &mut server, HAS_DATE_STYLE)
            .await
            .map_err(lost)?
            .is_some_and(|rows| !rows.is_empty())
    {
        let address = server.address.clone();
        let parameter = [(DATE_STYLE.as_bytes(), style.as_bytes())];
        let mut direct = open::probe_with(ctx, pool, &address, &parameter).await;
        if direct.as_ref().is_err_and(|error| error.code == TOO_MANY_CONNECTIONS) {
            // The login takes the place of this connection.
            server.conn.finish().await;
            server.backend.clean = false;
            direct = open::probe_with(ctx, pool, &address, &parameter).await;
        }
        if let Some(style) = direct.map_err(rejection)?.get(DATE_STYLE) {
            Arc::make_mut(&mut reported).insert(DATE_STYLE.to_string(), style.clone());
        }
    }
    pool.give_back(server);
    pool.share.parameters.learn(settings, reported.clone());
    Ok(reported)
}

fn lost(why: io::Error) -> LoginError {
    LoginError::Rejected("08006", format!("server connection was lost during login: {why}"))
}

/// Returns a connection that has accepted the settings.
async fn try_settings(
    ctx: &PoolContext,
    pool: &Rc<Pool>,
    settings: &Arc<Settings>,
) -> Result<Box<PooledServer>, LoginError> {
    let mut tries = 0;
    loop {
        let mut server = pool.get().await.map_err(rejection)?;
        let address = server.address.clone();
        let applied = tokio::select! {
            applied = server.apply(settings) => applied,
            error = pool.until_ineligible(ctx, &address) => Err(io::Error::other(error.message)),
        };
        let Err(why) = applied else { return Ok(server) };
        tries += 1;
        server.note_loss();
        match QueryError::of(&why).filter(|_| is_rejection(&why)) {
            Some(error) if tries == TRIES_MAX || !route::session::is_spent(&error.code, &error.message) => {
                pool.give_back(server);
                return Err(LoginError::Rejected(known_code(&error.code), error.message.clone()));
            }
            None if tries == TRIES_MAX => return Err(lost(why)),
            Some(_) | None => {}
        }
    }
}
