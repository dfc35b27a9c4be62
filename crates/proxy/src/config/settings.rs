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

/// The default of `auth.query`.
pub const DEFAULT_AUTH_QUERY: &str = "SELECT rolname, rolpassword FROM pg_catalog.pg_authid \
    WHERE rolname = $1 AND rolcanlogin AND (rolvaliduntil IS NULL OR rolvaliduntil > pg_catalog.now())";

/// The top-level keys that can be set for all proxies of a cluster. The others describe one host.
pub const CLUSTER_WIDE: [&str; 18] = [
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
    "log_connections",
    "log_disconnections",
    "application_name_add_host",
];

const fn seconds(n: u64) -> Duration {
    Duration::from_secs(n)
}

section! {
    /// The configuration of one proxy.
    pub struct Config: Default {
        /// Listen addresses for read-write clients, as `host:port`.
        listen: Vec<String> = vec!["127.0.0.1:6432".into()]
            => translated(&["listen_addr", "listen_port"]).restart().show()
                .show_as("listen_addr", derived::listen_addr).show_as("listen_port", derived::listen_port);
        /// Listen addresses for read-only clients, as `host:port`.
        listen_read: Vec<String> = Vec::new() => restart().show();
        /// Database name suffix that selects read-only routing on any port; empty disables the suffix.
        read_suffix: String = "@ro".into();
        /// Database name suffix that selects the primary on any port; empty disables the suffix.
        write_suffix: String = "@rw".into();
        /// The zone of this proxy. Read-only clients prefer standbys in the same zone.
        zone: String = String::new();
        /// Lets other processes listen on the same ports (`SO_REUSEPORT`).
        reuse_port: bool = false => translated(&["so_reuseport"]).restart();
        /// Additional listen addresses, each with its own options.
        listeners as "listener": Vec<Listener> = Vec::new() => restart();
        /// Unix sockets for clients. They are created only if this section is present.
        unix_socket: Option<UnixSocket> = None => restart();
        /// Maximum number of client connections.
        clients_max: usize = 10_000 => pgbouncer("max_client_conn").pgbouncer_default("100").show().set();
        /// Number of worker threads, at most 64; 0 means one for every two cores.
        threads: usize = 0 => restart();
        /// On SIGTERM, `drain` disconnects each client between transactions and all others after 30 s;
        /// `wait-for-clients` waits until every client has disconnected.
        sigterm: SigtermMode = SigtermMode::Drain;
        /// Logs each login with its user, database, address and authentication method.
        log_connections: bool = false => pgbouncer("log_connections").pgbouncer_default("1").show().set();
        /// With `log_connections`, also logs the end of each session.
        log_disconnections: bool = true => pgbouncer("log_disconnections").show().set();
        /// Appends the client's address and port to the `application_name` of its startup message.
        application_name_add_host: bool = false => pgbouncer("application_name_add_host").show().set();
        /// The ID of this proxy among its peers, from 1 to 255; 0 disables peering. Cancel keys contain the ID.
        peer_id: u8 = 0 => translated(&["peer_id"]).restart().show();
        /// Other proxies, to which cancel requests for their clients are forwarded.
        peers as "peer": Vec<Peer> = Vec::new();
        /// The cluster behind the proxy.
        cluster: Option<Cluster> = None => restart();
        /// Servers that no cluster manages, instead of `[cluster]`.
        servers as "server": Vec<FixedServer> = Vec::new() => show_as("servers", derived::servers);
        /// TLS to servers outside a cluster. Unix sockets never use it.
        server_tls: ServerTls = ServerTls::default();
        /// Settings for servers on Amazon RDS.
        rds: Option<Rds> = None => restart();
        /// How clients are authenticated.
        auth: Auth = Auth::default();
        /// Access rules as in `pg_hba.conf`; the first match is used. Without rules, `auth.method` applies to all clients.
        hba: Vec<RuleEntry> = Vec::new();
        /// User name maps for the access rules, as in `pg_ident.conf`.
        idents as "ident": Vec<IdentEntry> = Vec::new();
        /// TLS for client connections. TLS is offered only if this section is present.
        tls: Option<ClientTls> = None;
        /// Server connections. There is one pool for each database, user and target (write, read or any).
        pool: PoolRules = PoolRules::default();
        /// Limits for clients that wait for a free connection or for a new primary.
        hold: Hold = Hold::default();
        /// Timeouts for clients and for connecting to servers.
        timeouts: TimeoutSettings = TimeoutSettings::default();
        /// Access to the console.
        admin: Admin = Admin::default();
        /// The Prometheus endpoint. Metrics are served only if this section is present.
        metrics: Option<Metrics> = None => restart();
        /// Default connection limits for each database and user.
        limits: Limits = Limits::default();
        /// Per-database settings. If any entry exists, connections to unlisted databases are refused.
        databases as "database": Vec<Database> = Vec::new();
        /// Per-user settings, which take precedence over per-database settings.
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
        /// The pooling mode, which determines when a client releases its server connection.
        mode: PoolMode = PoolMode::Transaction => pgbouncer("pool_mode").pgbouncer_default("session").show().set();
        /// Maximum number of server connections in a pool, apart from those of pinned clients in transaction mode.
        size: usize = 20 => pgbouncer("default_pool_size").zero(ZeroMeaning::Unlimited).show().set();
        /// Minimum number of server connections kept open while the pool has a client, up to `size`.
        min_size: usize = 0 => pgbouncer("min_pool_size").show().set();
        /// Number of additional server connections beyond `size`, for clients that have waited for `reserve_timeout_s`.
        reserve_size: usize = 0 => pgbouncer("reserve_pool_size").show().set();
        /// How long a client waits before it may use the reserve pool; 0 disables the reserve pool.
        reserve_timeout as "reserve_timeout_s": Option<Duration> = Some(seconds(5))
            => pgbouncer("reserve_pool_timeout").show().set();
        /// Maximum number of prepared statements cached on each server connection.
        prepared_max: usize = route::backend::PREPARED_MAX
            => pgbouncer("max_prepared_statements").show().set()
                .zero(ZeroMeaning::Ignored("prepared statements are always tracked"));
        /// Closes a server connection that has been idle for this long; 0 disables it.
        idle_timeout as "idle_timeout_s": Option<Duration> = Some(seconds(600))
            => pgbouncer("server_idle_timeout").show().set();
        /// Closes a server connection of this age when it is released; 0 disables it.
        lifetime as "lifetime_s": Option<Duration> = Some(seconds(3600)) => pgbouncer("server_lifetime").show().set();
        /// Fetches the transaction ID before each COMMIT, so that its outcome can be looked up if the reply is lost.
        settle_commits: bool = true => show();
        /// Runs an autocommit write in an explicit transaction, so that its outcome can be looked up too.
        resolve_autocommit: bool = false => show();
        /// How long a connection can stay reserved after an INSERT, for the client's `lastval` or `currval`; 0 disables it.
        last_insert as "last_insert_s": Option<Duration> = Some(Duration::from_millis(250));
        /// Reads the definitions of functions, to preserve the session state that they create. It applies to new clients.
        track_functions: bool = true;
        /// Read-only clients avoid standbys that lag by more than this many milliseconds. The cluster's value also applies to HAProxy and DNS.
        lag_ms_max: u64 = route::readable::LAG_MS_MAX => show();
        /// With `strict`, a statement goes to the primary only while a lease confirms that it is still the primary.
        read_consistency: ReadConsistency = ReadConsistency::Relaxed => show();
        /// Each transaction of a read-only client sees all commits that were acknowledged before it began.
        fresh_reads: bool = false;
        /// How long a fresh read waits for a standby to catch up. The primary then answers.
        fresh_reads_wait as "fresh_reads_wait_s": Duration = Duration::from_millis(10);
        /// Number of connections that a pool with clients keeps open to each standby, for use after a failover.
        warm: usize = 1;
        /// How long a read-only client waits for a standby to replay WAL up to `tanist.read_after`, or what the client has seen on its previous standby.
        read_after_timeout as "read_after_timeout_s": Duration = seconds(1);
        /// After `read_after_timeout_s`, `leader` runs the statement on the primary and `fail` raises error 57014.
        read_after_late: LateReplicaPolicy = LateReplicaPolicy::Leader;
    }
}

section! {
    /// `[hold]`.
    pub struct Hold: Default {
        /// How long a client waits for a server connection. The client then receives an error and stays connected.
        timeout as "timeout_s": Duration = seconds(60)
            => pgbouncer("query_wait_timeout").pgbouncer_default("120").show().set();
        /// Sends a NOTICE to a client that has waited for this long; 0 disables it.
        notify as "notify_s": Option<Duration> = Some(seconds(5)) => pgbouncer("query_wait_notify").show().set();
        /// Maximum number of waiting clients. Additional clients receive an error immediately.
        clients_max: usize = 10_000 => show();
        /// Maximum total size of the waiting statements, in bytes. Additional statements fail immediately.
        bytes_max: usize = 256 << 20;
    }
}

section! {
    /// `[timeouts]`.
    pub struct TimeoutSettings: Default, expecting "struct Common" {
        /// Maximum duration of a query, including the wait for a server; 0 disables it.
        query as "query_s": Option<Duration> = None => pgbouncer("query_timeout").show().set();
        /// Maximum idle time in a transaction; 0 disables it.
        idle_transaction as "idle_transaction_s": Option<Duration> = None
            => pgbouncer("idle_transaction_timeout").show().set();
        /// Maximum duration of a transaction or an autocommit statement; 0 disables it.
        transaction as "transaction_s": Option<Duration> = None => pgbouncer("transaction_timeout").show().set();
        /// Maximum idle time between transactions; 0 disables it.
        client_idle as "client_idle_s": Option<Duration> = None => pgbouncer("client_idle_timeout").show().set();
        /// Timeout for a client's startup message, and again for its authentication.
        client_login as "client_login_s": Duration = seconds(60) => pgbouncer("client_login_timeout").show().set();
        /// Timeout for connecting and logging in to a server.
        server_connect as "server_connect_s": Duration = seconds(5)
            => pgbouncer("server_connect_timeout").pgbouncer_default("15").show().set();
        /// Timeout for delivering a cancel request to a server.
        cancel as "cancel_s": Duration = seconds(5)
            => pgbouncer("cancel_wait_timeout").pgbouncer_default("10").show().set();
    }
}

section! {
    /// `[limits]`.
    #[derive(Copy)]
    pub struct Limits: Default {
        /// Maximum number of server connections per database, across all users; 0 means no limit.
        database_connections: usize = 0 => pgbouncer("max_db_connections").show().set();
        /// Maximum number of client connections per database; 0 means no limit.
        database_clients: usize = 0 => pgbouncer("max_db_client_connections").show().set();
        /// Maximum number of server connections per user, across all databases; 0 means no limit.
        user_connections: usize = 0 => pgbouncer("max_user_connections").show().set();
        /// Maximum number of client connections per user; 0 means no limit.
        user_clients: usize = 0 => pgbouncer("max_user_client_connections").show().set();
    }
}

section! {
    /// `[[database]]`.
    pub struct Database {
        /// The name that clients use; `*` matches every database without an entry.
        name: String;
        /// The name on the servers, if it differs.
        dbname: Option<String> = None => pgbouncer("dbname");
        /// The database's own server, as `host:port` or `/directory:port`, instead of the `[[server]]` entries.
        server: Option<String> = None => translated(&["host", "port"]);
        /// The user for all server connections of this database. If unset, each client's own user is used.
        user: Option<String> = None => pgbouncer("user");
        /// The password of `user`, unless it is in `auth.file`. The configuration file must then have mode 0600.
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
        /// Overrides `pool.resolve_autocommit`.
        resolve_autocommit: Option<bool> = None;
        /// Overrides `pool.fresh_reads`.
        fresh_reads: Option<bool> = None;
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
        /// The user's name; `*` matches every user without an entry.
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
        /// Overrides `pool.resolve_autocommit`.
        resolve_autocommit: Option<bool> = None;
        /// Overrides `pool.fresh_reads`.
        fresh_reads: Option<bool> = None;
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
        /// The source of passwords: the cluster's servers, `auth.file`, `auth.query` for users that are not in the file,
        /// or none (`trust`). A change to or from `cluster` requires a restart.
        kind: AuthKind = AuthKind::Cluster
            => translated(&["auth_type"]).show_as("auth_type", derived::auth_type)
                .restart_if(|config| config.auth.kind == AuthKind::Cluster);
        /// A file of users with passwords, SCRAM verifiers or MD5 hashes, in the format of PgBouncer's `userlist.txt`.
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
        /// SQL that returns the name and password hash of user `$1` in one row, or no row. If unset, `pg_authid` is read.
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
        /// The database user that `system` may log in as; `all` for any.
        user: String;
    }
}

section! {
    /// `[tls]`.
    pub struct ClientTls {
        /// The proxy's certificate, followed by any intermediate certificates, in PEM.
        cert: PathBuf => translated(&["client_tls_cert_file"]).show();
        /// The private key of `cert`, in PEM.
        key: PathBuf => translated(&["client_tls_key_file"]).show();
        /// Refuses TCP clients that do not use TLS.
        required: bool = false
            => translated(&["client_tls_sslmode"]).show_as("client_tls_sslmode", derived::client_tls_sslmode);
        /// The CAs that sign client certificates. If unset, clients are not asked for one.
        client_ca: Option<PathBuf> = None => translated(&["client_tls_ca_file"]).show();
        /// A revocation list from each CA in `client_ca`, in PEM. Both files are reread when they change.
        client_crl: Option<PathBuf> = None;
        /// Whether clients must present a certificate. A presented certificate is always verified.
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
        /// The SSL mode, as in libpq's `sslmode`. Without this section the mode is `disable`.
        mode: SslMode
            => translated(&["server_tls_sslmode"]).show_as("server_tls_sslmode", derived::server_tls_sslmode).set();
        /// The trusted root certificates, in PEM. Only `verify-ca` and `verify-full` use them.
        ca: Option<PathBuf> = None => pgbouncer("server_tls_ca_file").show().set();
        /// The client certificate that the proxy presents, followed by any intermediate certificates, in PEM.
        cert: Option<PathBuf> = None => pgbouncer("server_tls_cert_file").show();
        /// The private key of `cert`, in PEM.
        key: Option<PathBuf> = None => pgbouncer("server_tls_key_file").show();
        /// Allowed protocols, ciphers and groups, as in `tls.policy`.
        policy: TlsPolicy = TlsPolicy::default()
            => translated(&["server_tls_protocols", "server_tls_ciphers", "server_tls13_ciphers"]);
    }
}

section! {
    /// `[cluster]`: the cluster behind a proxy.
    pub struct Cluster {
        /// The peer addresses of the agents, as `host:port`. One reachable agent is sufficient.
        agents: Vec<String> => show();
        /// The cluster's CA certificate.
        ca: PathBuf;
        /// This proxy's certificate.
        cert: PathBuf;
        /// The private key of `cert`, with mode 0600.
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
        /// The address, as `host:port`, or `/directory:port` for a Unix socket.
        address: String;
        /// Whether the server is a standby that serves read-only clients.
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
        /// The address, as `host:port`.
        address: String;
        /// Whether the listener is for read-only clients.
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
        /// The permissions of the sockets, in octal.
        mode: String = "0777".into() => translated(&["unix_socket_mode"]);
        /// The group that owns the sockets. If unset, the group of the proxy process is used.
        group: Option<String> = None => translated(&["unix_socket_group"]);
        /// The port in the name of the read-write socket. Defaults to the port of the first `listen` address, or 6432.
        port: Option<u16> = None => translated(&["listen_port"]);
        /// The port in the name of the read-only socket. Defaults to the port of the first `listen_read` address.
        /// If neither is set, the socket is not created.
        read_port: Option<u16> = None;
    }
}

section! {
    /// `[[peer]]`.
    pub struct Peer {
        /// The `peer_id` of the other proxy.
        id: u8;
        /// The address, as `host:port`, or `/directory:port` for a Unix socket.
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
