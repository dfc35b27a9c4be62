//! The table of all settings.
//!
//! One row defines a setting. It generates the field and its parser, and it drives SHOW CONFIG, SET, RELOAD, the
//! PgBouncer import and `docs/reference/proxy-settings.md`:
//!
//! ```text
//! /// The description, for the reference page.
//! field as "key": Type = default => pgbouncer("name").show().set();
//! ```
//!
//! The key defaults to the field's name, and a row without a default is required. The properties after `=>` are the
//! methods of `Setting`. The type decides how a value is read and shown: a `Duration` is a positive number of seconds,
//! and in an `Option<Duration>` 0 means none.

mod derived;
pub(crate) mod schema;

use std::path::PathBuf;
use std::time::Duration;

use self::schema::{ZeroMeaning, section};
use super::types::{
    AuthKind, AuthMethod, ClientCertMode, LateReplicaPolicy, Password, PoolMode, ReadConsistency,
    SigtermMode, SslMode,
};
use crate::net::cidr::Cidr;
use crate::net::tls_policy::TlsPolicy;

/// The query, unless the configuration has another.
pub const DEFAULT_AUTH_QUERY: &str = "SELECT rolname, rolpassword FROM pg_catalog.pg_authid \
    WHERE rolname = $1 AND rolcanlogin AND (rolvaliduntil IS NULL OR rolvaliduntil > pg_catalog.now())";

/// The top-level keys that can be set for all proxies of a cluster. The others describe one host.
pub const CLUSTER_WIDE: [&str; 15] = [
    "pool",
    "limits",
    "hold",
    "timeouts",
    "auth",
    "hba",
    "ident",
    "database",
    "user",
    "admin",
    "tls",
    "clients_max",
    "threads",
    "read_suffix",
    "write_suffix",
];

const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

section! {
    /// The configuration of one proxy.
    pub struct Config: Default {
        /// Addresses for clients that write, as `host:port`.
        listen: Vec<String> = vec!["127.0.0.1:6432".into()]
            => translated(&["listen_addr", "listen_port"]).restart().show()
                .show_as("listen_addr", derived::listen_addr).show_as("listen_port", derived::listen_port);
        /// Addresses for clients that read, as `host:port`.
        listen_read: Vec<String> = Vec::new() => restart().show();
        /// A database name with this suffix is for reading, on any port; empty disables it.
        read_suffix: String = "@ro".into();
        /// A database name with this suffix is for writing, on any port; empty disables it.
        write_suffix: String = "@rw".into();
        /// The zone of this proxy. Readers prefer replicas in the same zone.
        zone: String = String::new();
        /// Lets other processes listen on the same ports (`SO_REUSEPORT`).
        reuse_port: bool = false => translated(&["so_reuseport"]).restart();
        /// Further listening addresses, each with its own options.
        listeners as "listener": Vec<Listener> = Vec::new() => restart();
        /// Unix sockets for clients. Without this section there are none.
        unix_socket: Option<UnixSocket> = None => restart();
        /// Maximum number of clients.
        clients_max: usize = 10_000 => pgbouncer("max_client_conn").pgbouncer_default("100").show().set();
        /// Threads that serve clients, at most 64; 0 means one for every two cores.
        threads: usize = 0 => restart();
        /// On SIGTERM, `drain` disconnects each client between transactions and all others after 30 s;
        /// `wait-for-clients` waits until every client has left.
        sigterm: SigtermMode = SigtermMode::Drain;
        /// The number of this proxy among its peers, from 1 to 255; 0 if it has none. It is part of every cancel key.
        peer_id: u8 = 0 => translated(&["peer_id"]).restart().show();
        /// Other proxies, to which cancel requests for their clients are forwarded.
        peers as "peer": Vec<Peer> = Vec::new();
        /// The cluster behind the proxy.
        cluster: Option<Cluster> = None => restart();
        /// Servers that no cluster manages, instead of `[cluster]`.
        servers as "server": Vec<FixedServer> = Vec::new() => show_as("servers", derived::servers);
        /// TLS to servers outside a cluster. Unix sockets never use it.
        server_tls: ServerTls = ServerTls::default();
        /// For servers on Amazon RDS.
        rds: Option<Rds> = None => restart();
        /// How clients are authenticated.
        auth: Auth = Auth::default();
        /// Access rules as in `pg_hba.conf`; the first match decides. Without any, `auth.method` applies to all clients.
        hba: Vec<RuleEntry> = Vec::new();
        /// User name maps for the access rules, as in `pg_ident.conf`.
        idents as "ident": Vec<IdentEntry> = Vec::new();
        /// TLS towards clients. Without this section it is not offered.
        tls: Option<ClientTls> = None;
        /// Server connections. There is one pool for each database, user and target (write, read or any).
        pool: PoolRules = PoolRules::default();
        /// Clients that wait for a free connection or for a new primary.
        hold: Hold = Hold::default();
        /// Timeouts for clients and for connecting to servers.
        timeouts: TimeoutSettings = TimeoutSettings::default();
        /// Access to the console.
        admin: Admin = Admin::default();
        /// Metrics for Prometheus. Without this section there are none.
        metrics: Option<Metrics> = None => restart();
        /// Limits for databases and users that have none of their own.
        limits: Limits = Limits::default();
        /// Databases with their own settings. Once there is an entry, databases without one are refused.
        databases as "database": Vec<Database> = Vec::new();
        /// Users with their own settings, which take precedence over a database's.
        users as "user": Vec<UserLimits> = Vec::new();
    }
    with {
        /// The file that it was read from.
        path: Option<PathBuf>;
    }
}

section! {
    /// `[pool]`.
    pub struct PoolRules: Default {
        /// How long a client keeps its server connection.
        mode: PoolMode = PoolMode::Transaction => pgbouncer("pool_mode").pgbouncer_default("session").show().set();
        /// Maximum number of connections in a pool.
        size: usize = 20 => pgbouncer("default_pool_size").zero(ZeroMeaning::Unlimited).show().set();
        /// Connections that stay open while the pool has a client, up to `size`.
        min_size: usize = 0 => pgbouncer("min_pool_size").show().set();
        /// Connections beyond `size`, for clients that have waited for `reserve_timeout_s`.
        reserve_size: usize = 0 => pgbouncer("reserve_pool_size").show().set();
        /// How long a client waits before it may use the reserve; 0 disables the reserve.
        reserve_timeout as "reserve_timeout_s": Option<Duration> = Some(seconds(5))
            => pgbouncer("reserve_pool_timeout").show().set();
        /// Prepared statements that are kept on each connection.
        prepared_max: usize = route::backend::PREPARED_MAX
            => pgbouncer("max_prepared_statements").show().set()
                .zero(ZeroMeaning::Ignored("prepared statements follow their clients anyway"));
        /// Closes a connection that has been unused for this long; 0 disables it.
        idle_timeout as "idle_timeout_s": Option<Duration> = Some(seconds(600))
            => pgbouncer("server_idle_timeout").show().set();
        /// Closes a connection of this age as soon as it is free; 0 disables it.
        lifetime as "lifetime_s": Option<Duration> = Some(seconds(3600)) => pgbouncer("server_lifetime").show().set();
        /// Fetches the transaction ID before each COMMIT, so that its outcome can be looked up if the reply is lost.
        settle_commits: bool = true => show();
        /// Runs a single writing statement in an explicit transaction, so that its outcome can be looked up too.
        resolve_autocommit: bool = false => show();
        /// Readers avoid replicas that lag by more than this many milliseconds.
        lag_ms_max: u64 = 10_000 => show();
        /// With `strict`, a statement goes to the primary only while a lease confirms that it is still the primary.
        read_consistency: ReadConsistency = ReadConsistency::Relaxed => show();
        /// Connections that a pool with clients keeps open to each standby, for use after a failover.
        warm: usize = 1;
        /// How long a reader waits for a replica to replay up to `tanist.read_after`.
        read_after_timeout as "read_after_timeout_s": Duration = seconds(1);
        /// After that time, `leader` sends the reader to the primary and `fail` fails its statement with 57014.
        read_after_late: LateReplicaPolicy = LateReplicaPolicy::Leader;
    }
}

section! {
    /// `[hold]`.
    pub struct Hold: Default {
        /// How long a client waits for a connection. It then gets an error and stays connected.
        timeout as "timeout_s": Duration = seconds(60)
            => pgbouncer("query_wait_timeout").pgbouncer_default("120").show().set();
        /// A client that has waited for this long gets a NOTICE; 0 disables it.
        notify as "notify_s": Option<Duration> = Some(seconds(5)) => pgbouncer("query_wait_notify").show().set();
        /// Maximum number of waiting clients. Further ones are refused at once.
        clients_max: usize = 10_000 => show();
        /// Maximum total size of the waiting statements, in bytes. Further ones are refused at once.
        bytes_max: usize = 256 << 20;
    }
}

section! {
    /// `[timeouts]`.
    pub struct TimeoutSettings: Default, expecting "struct Common" {
        /// Limit for one request, including the wait for a server; 0 disables it.
        query as "query_s": Option<Duration> = None => pgbouncer("query_timeout").show().set();
        /// Limit for being idle in a transaction; 0 disables it.
        idle_transaction as "idle_transaction_s": Option<Duration> = None
            => pgbouncer("idle_transaction_timeout").show().set();
        /// Limit for a transaction, or for a statement outside of one; 0 disables it.
        transaction as "transaction_s": Option<Duration> = None => pgbouncer("transaction_timeout").show().set();
        /// Limit for being idle between transactions; 0 disables it.
        client_idle as "client_idle_s": Option<Duration> = None => pgbouncer("client_idle_timeout").show().set();
        /// Limit for a client's startup message, and again for its authentication.
        client_login as "client_login_s": Duration = seconds(60) => pgbouncer("client_login_timeout").show().set();
        /// Limit for connecting and logging in to a server.
        server_connect as "server_connect_s": Duration = seconds(5)
            => pgbouncer("server_connect_timeout").pgbouncer_default("15").show().set();
        /// Limit for delivering a cancel request to a server.
        cancel as "cancel_s": Duration = seconds(5)
            => pgbouncer("cancel_wait_timeout").pgbouncer_default("10").show().set();
    }
}

section! {
    /// `[limits]`.
    #[derive(Copy)]
    pub struct Limits: Default {
        /// Server connections of one database, for all its users together; 0 means no limit.
        database_connections: usize = 0 => pgbouncer("max_db_connections").show().set();
        /// Clients of one database; 0 means no limit.
        database_clients: usize = 0 => pgbouncer("max_db_client_connections").show().set();
        /// Server connections of one user, for all databases together; 0 means no limit.
        user_connections: usize = 0 => pgbouncer("max_user_connections").show().set();
        /// Clients of one user; 0 means no limit.
        user_clients: usize = 0 => pgbouncer("max_user_client_connections").show().set();
    }
}

section! {
    /// `[[database]]`.
    pub struct Database {
        /// The name that clients use; `*` stands for every database without an entry.
        name: String;
        /// The name on the servers, if it differs.
        dbname: Option<String> = None => pgbouncer("dbname");
        /// The database's own server, as `host:port` or `/directory:port`, instead of the `[[server]]` entries.
        server: Option<String> = None => translated(&["host", "port"]);
        /// The user as which all its clients log in to the servers. Without it each logs in as itself.
        user: Option<String> = None => pgbouncer("user");
        /// That user's password, unless it is in `auth.file`. The configuration file must then have mode 0600.
        password: Option<Password> = None => pgbouncer("password");
        /// SQL that runs on each new server connection before its first client.
        connect_query: Option<String> = None => translated(&["connect_query", "client_encoding", "datestyle", "timezone"]);
        /// Overrides `pool.size`.
        pool_size: Option<usize> = None => pgbouncer("pool_size").zero(ZeroMeaning::Unlimited);
        /// Overrides `pool.reserve_size`.
        reserve_pool_size: Option<usize> = None => pgbouncer("reserve_pool_size").pgbouncer("reserve_pool");
        /// Overrides `pool.min_size`.
        min_pool_size: Option<usize> = None => pgbouncer("min_pool_size");
        /// Overrides `pool.lifetime_s`.
        lifetime as "lifetime_s": Option<Option<Duration>> = None => pgbouncer("server_lifetime");
        /// Overrides `pool.mode`.
        mode: Option<PoolMode> = None => pgbouncer("pool_mode");
        /// Overrides `pool.lag_ms_max`.
        lag_ms_max: Option<u64> = None;
        /// Overrides `pool.read_consistency`.
        read_consistency: Option<ReadConsistency> = None;
        /// Overrides `limits.database_connections`. Warm connections are not counted.
        max_connections: Option<usize> = None => pgbouncer("max_db_connections");
        /// Overrides `limits.database_clients`.
        max_clients: Option<usize> = None => pgbouncer("max_db_client_connections");
        /// Timeouts for the database's clients.
        timeouts: TimeoutOverrides = TimeoutOverrides::default() => not_in_pgbouncer();
        /// Overrides `auth.query_user`.
        query_user: Option<String> = None => pgbouncer("auth_user");
        /// Overrides `auth.query_database`.
        query_database: Option<String> = None => pgbouncer("auth_dbname");
        /// Overrides `auth.query`.
        query: Option<String> = None => pgbouncer("auth_query");
    }
}

section! {
    /// `[[user]]`.
    pub struct UserLimits {
        /// The user's name; `*` stands for every user without an entry.
        name: String;
        /// Overrides `limits.user_connections`.
        max_connections: Option<usize> = None => pgbouncer("max_user_connections");
        /// Overrides `limits.user_clients`.
        max_clients: Option<usize> = None => pgbouncer("max_user_client_connections");
        /// Overrides `pool.size`.
        pool_size: Option<usize> = None => pgbouncer("pool_size").zero(ZeroMeaning::Unlimited);
        /// Overrides `pool.reserve_size`.
        reserve_pool_size: Option<usize> = None => pgbouncer("reserve_pool_size");
        /// Overrides `pool.mode`.
        mode: Option<PoolMode> = None => pgbouncer("pool_mode");
        /// Timeouts for the user's clients.
        timeouts: TimeoutOverrides = TimeoutOverrides::default();
    }
}

section! {
    /// The table `timeouts` of a `[[database]]` or a `[[user]]`.
    #[derive(Copy)]
    pub struct TimeoutOverrides: Default, expecting "struct Own" {
        /// Overrides `timeouts.query_s`.
        query as "query_s": Option<Option<Duration>> = None => pgbouncer("query_timeout");
        /// Overrides `timeouts.idle_transaction_s`.
        idle_transaction as "idle_transaction_s": Option<Option<Duration>> = None
            => pgbouncer("idle_transaction_timeout");
        /// Overrides `timeouts.transaction_s`.
        transaction as "transaction_s": Option<Option<Duration>> = None => pgbouncer("transaction_timeout");
        /// Overrides `timeouts.client_idle_s`.
        client_idle as "client_idle_s": Option<Option<Duration>> = None => pgbouncer("client_idle_timeout");
    }
}

section! {
    /// `[auth]`.
    pub struct Auth: Default {
        /// Where passwords come from: the cluster's servers, `file`, `query` for users that are not in the file, or
        /// nowhere. A change to or from `cluster` requires a restart.
        kind: AuthKind = AuthKind::Cluster
            => translated(&["auth_type"]).show_as("auth_type", derived::auth_type)
                .restart_if(|config| config.auth.kind == AuthKind::Cluster);
        /// Users with passwords, SCRAM verifiers or MD5 hashes, in the format of PgBouncer's `userlist.txt`.
        file: Option<PathBuf> = None => translated(&["auth_file"]).show();
        /// The method for all clients if there are no access rules. If unset, it is `trust` for that `kind` and
        /// `scram-sha-256` otherwise. `reject` is for rules only.
        method: Option<AuthMethod> = None => translated(&["auth_type"]);
        /// Makes `trust`, `cert` and `peer` admit only users that are in `file` or are found by a lookup.
        known_users_only: bool = false;
        /// Does not apply the cluster's `pg_hba.conf` rules to the clients of this proxy.
        ignore_cluster_hba: bool = false;
        /// A file like `pg_hba.conf`, instead of the `[[hba]]` entries.
        hba_file: Option<PathBuf> = None => translated(&["auth_hba_file"]).show();
        /// A file like `pg_ident.conf`, instead of the `[[ident]]` entries.
        ident_file: Option<PathBuf> = None => translated(&["auth_ident_file"]).show();
        /// The user that runs `query`.
        query_user: Option<String> = None => translated(&["auth_user"]).show();
        /// The database in which `query` runs, as clients name it. If unset, it is the one that the client asks for.
        query_database: Option<String> = None => translated(&["auth_dbname"]).show();
        /// Returns the name and secret of user `$1` in one row, or no row. If unset, `pg_authid` is read.
        query: Option<String> = None => translated(&["auth_query"]).show_as("auth_query", derived::auth_query);
    }
}

section! {
    /// `[[hba]]`.
    pub struct RuleEntry, expecting "struct Line" {
        /// `local`, `host`, `hostssl` or `hostnossl`.
        kind as "type": String;
        /// `all`, `sameuser`, `replication` or database names, separated by commas.
        database: String = "all".into();
        /// `all` or user names, separated by commas.
        user: String = "all".into();
        /// `all`, `samehost` or a network. Every type but `local` requires it.
        address: Option<String> = None;
        /// The authentication method.
        method: AuthMethod;
        /// The name of a user name map, for `cert` and `peer`.
        map: Option<String> = None;
    }
}

section! {
    /// `[[ident]]`.
    #[derive(PartialEq, Eq)]
    pub struct IdentEntry, expecting "struct Entry" {
        /// The name of the map.
        map: String;
        /// The common name of a certificate, or an operating system user.
        system: String;
        /// The database user that it may log in as; `all` for any.
        user: String;
    }
}

section! {
    /// `[tls]`.
    pub struct ClientTls {
        /// The proxy's certificate, followed by any intermediate certificates, in PEM.
        cert: PathBuf => translated(&["client_tls_cert_file"]).show();
        /// Its private key, in PEM.
        key: PathBuf => translated(&["client_tls_key_file"]).show();
        /// Refuses TCP clients that do not use TLS.
        required: bool = false
            => translated(&["client_tls_sslmode"]).show_as("client_tls_sslmode", derived::client_tls_sslmode);
        /// The CAs that sign client certificates. If unset, clients are not asked for one.
        client_ca: Option<PathBuf> = None => translated(&["client_tls_ca_file"]).show();
        /// Whether clients must present a certificate. One that is presented is always verified.
        verify: ClientCertMode = ClientCertMode::Optional => translated(&["client_tls_sslmode"]);
        /// The lists `protocols`, `ciphers` and `groups` restrict what is negotiated; an empty list allows all.
        policy: TlsPolicy = TlsPolicy::default()
            => translated(&["client_tls_protocols", "client_tls_ciphers", "client_tls13_ciphers", "client_tls_ecdhcurve"]);
    }
}

section! {
    /// `[server_tls]`.
    #[derive(Default, PartialEq, Eq)]
    pub struct ServerTls {
        /// As libpq's `sslmode`. Without the section it is `disable`.
        mode: SslMode
            => translated(&["server_tls_sslmode"]).show_as("server_tls_sslmode", derived::server_tls_sslmode).set();
        /// The trusted root certificates, in PEM. Only `verify-ca` and `verify-full` use them.
        ca: Option<PathBuf> = None => pgbouncer("server_tls_ca_file").show().set();
        /// The client certificate that the proxy presents, followed by any intermediate certificates, in PEM.
        cert: Option<PathBuf> = None => pgbouncer("server_tls_cert_file").show();
        /// Its private key, in PEM.
        key: Option<PathBuf> = None => pgbouncer("server_tls_key_file").show();
        /// As `tls.policy`.
        policy: TlsPolicy = TlsPolicy::default()
            => translated(&["server_tls_protocols", "server_tls_ciphers", "server_tls13_ciphers"]);
    }
}

section! {
    /// `[cluster]`: the cluster behind a proxy.
    pub struct Cluster {
        /// The peer addresses of its agents, as `host:port`. One that answers is enough.
        agents: Vec<String> => show();
        /// The cluster's CA certificate.
        ca: PathBuf;
        /// This proxy's certificate.
        cert: PathBuf;
        /// Its private key, with mode 0600.
        key: PathBuf;
        /// Uses TLS to the servers and verifies them against the cluster's CA.
        server_tls: bool = false;
        /// Another CA that is trusted for the servers' certificates: the members' `postgres_tls.ca`.
        server_ca: Option<PathBuf> = None;
    }
}

section! {
    /// `[[server]]`.
    pub struct FixedServer {
        /// `host:port`, or `/directory:port` for a Unix socket.
        address: String;
        /// Whether it is a standby, for readers.
        replica: bool = false;
        /// The zone of the server.
        zone: String = String::new();
    }
}

section! {
    /// `[rds]`.
    pub struct Rds {
        /// The root certificates of RDS, in PEM. Connections always use TLS and verify the host name.
        ca: PathBuf;
        /// Users for which the proxy logs in with an IAM token of its own AWS identity.
        iam_users: Vec<String> = Vec::new();
    }
}

section! {
    /// `[[listener]]`.
    pub struct Listener {
        /// `host:port`.
        address: String;
        /// Whether it is for clients that read.
        read: bool = false;
        /// Expects a PROXY protocol header from the `balancers`.
        proxy_protocol: bool = false;
        /// The addresses of the load balancers. A connection from any other address is an ordinary client.
        balancers: Vec<Cidr> = Vec::new();
    }
}

section! {
    /// `[unix_socket]`.
    pub struct UnixSocket {
        /// The directory of the sockets, an absolute path.
        dir: PathBuf => translated(&["unix_socket_dir"]).show();
        /// Their permissions, in octal.
        mode: String = "0777".into() => translated(&["unix_socket_mode"]);
        /// Their group. If unset, it is the proxy's own.
        group: Option<String> = None => translated(&["unix_socket_group"]);
        /// The port in the name of the socket for writers. If unset, it is that of the first `listen` address, or 6432.
        port: Option<u16> = None => translated(&["listen_port"]);
        /// The same for readers. If unset, it is that of the first `listen_read` address, or there is no such socket.
        read_port: Option<u16> = None;
    }
}

section! {
    /// `[[peer]]`.
    pub struct Peer {
        /// Its `peer_id`.
        id: u8;
        /// `host:port`, or `/directory:port` for a Unix socket.
        address: String;
    }
}

section! {
    /// `[admin]`.
    pub struct Admin: Default {
        /// Users that may run every command.
        users: Vec<String> = Vec::new() => pgbouncer("admin_users").pgbouncer_default("").show().set();
        /// Users that may run SHOW commands, except SHOW PREPARED.
        stats_users: Vec<String> = Vec::new() => pgbouncer("stats_users").pgbouncer_default("").show().set();
        /// How long PAUSE and WAIT_CLOSE wait before they fail.
        pause_timeout as "pause_timeout_s": Duration = seconds(60) => show();
    }
}

section! {
    /// `[metrics]`.
    pub struct Metrics {
        /// The address of `/metrics`, as `host:port`. There is no authentication.
        listen: String => show();
    }
}
