//! Finds the cluster and the token, in the order that docs promise.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use api::Client;
use api::address_book::each_once;
use api::host_config::{HostConfig, each};
use drill::Stage;

use crate::verb::host;

const DEFAULT: &str = "http://127.0.0.1:8008";

/// `--api`, else `$TANIST_API`, else the playground here, else this host's own agent, else the default.
pub fn client(api: Option<&str>, token_file: Option<&Path>) -> Result<Client> {
    let stage = Stage::open(Path::new("./playground")).ok();
    // Whoever asks from another folder may not read it, and needs no more than the default.
    let host = if stage.is_none() { HostConfig::load(Path::new(host::CONFIG)).ok() } else { None };
    let named = api.map(ToString::to_string).or_else(|| std::env::var("TANIST_API").ok());
    let urls = match (&named, &stage) {
        (Some(list), _) => list.split(',').map(|u| u.trim().to_string()).collect(),
        (None, Some(stage)) => stage.client().urls,
        (None, None) => host.as_ref().map_or(vec![DEFAULT.to_string()], of_host),
    };
    let own = host.map(|h| h.token_file).filter(|f| std::fs::File::open(f).is_ok());
    let file = token_file_named(token_file).or(own);
    let token = match file {
        Some(file) => {
            let text = std::fs::read_to_string(&file);
            let text = text.with_context(|| {
                format!("TAN0006: the token file '{}' can't be read. Name another", file.display())
            })?;
            Some(text.trim().to_string())
        }
        None => stage.and_then(|s| s.client().token),
    };
    Ok(Client { urls, token })
}

/// By the flag, else by the environment.
pub fn token_file_named(flag: Option<&Path>) -> Option<PathBuf> {
    flag.map(Path::to_path_buf).or_else(|| std::env::var_os("TANIST_TOKEN_FILE").map(PathBuf::from))
}

/// Its own agent, then those of the others, should that one be down: as they are now, and as they were
/// when the host was set up.
pub fn of_host(host: &HostConfig) -> Vec<String> {
    let known = host.address_book().into_values().map(|a| a.api).filter(|a| !a.is_empty());
    let port = host.listen.api.rsplit_once(':').map_or("8008", |(_, port)| port);
    let others = host.join.iter().filter_map(|a| a.rsplit_once(':')).map(|(h, _)| format!("{h}:{port}"));
    let own = each(&host.listen.api).next().unwrap_or_default();
    let own = own.replace("[::]", "[::1]").replace("0.0.0.0", "127.0.0.1");
    each_once(std::iter::once(own).chain(known).chain(others).map(|a| format!("http://{a}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_asks_the_members_of_today_before_those_of_its_first_day() {
        let at = tempfile::tempdir().unwrap();
        let text = format!(
            "cluster = 'shop'\nname = 'db1'\naddress = 'db1'\ndata_dir = '/d'\ntoken_file = '/t'\njoin = ['old:8009', 'db3:8009']\n\
             kind = 'witness'\nlisten = {{ api = '0.0.0.0:8008', peers = '0.0.0.0:8009' }}\n\
             tls = {{ ca = '{0}/ca', cert = '{0}/cert', key = '{0}/key' }}\n",
            at.path().display()
        );
        let path = at.path().join("tanist.toml");
        std::fs::write(&path, text).unwrap();
        let host = HostConfig::load(&path).unwrap();
        let first = ["http://127.0.0.1:8008", "http://old:8008", "http://db3:8008"];
        assert_eq!(of_host(&host), first);
        let book = r#"{"db2":{"peers":"db2:9","api":"db2:18008","postgres":""},"db3":{"peers":"db3:8009","api":"db3:8008","postgres":""}}"#;
        std::fs::write(host.address_book_file(), book).unwrap();
        let now = ["http://127.0.0.1:8008", "http://db2:18008", "http://db3:8008", "http://old:8008"];
        assert_eq!(of_host(&host), now);
        assert_eq!(host.agents_to_ask(), ["db2:9", "db3:8009", "old:8009"]);
    }
}
