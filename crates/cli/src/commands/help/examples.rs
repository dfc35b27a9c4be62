//! The examples in the help, the man pages and the command reference.

/// Pairs of a description and a command line. An example belongs to each command that its line starts with.
pub const EXAMPLES: &[(&str, &str)] = &[
    ("Create cluster shop on this host", "tanist init --name db1 --cluster shop --address db1.example.com"),
    (
        "Keep the cluster state in etcd",
        "tanist init --name db1 --address 10.0.0.1 --store etcd=http://10.0.0.9:2379",
    ),
    ("Preview the adoption of the running server", "tanist adopt --name db1 --address 10.0.0.1 --dry-run"),
    ("Join with the token that 'tanist member add' printed", "tanist join --address 10.0.0.2 --token TOKEN"),
    ("Preview the release of this host", "tanist release --dry-run"),
    ("Show the status of this host's cluster", "tanist status"),
    (
        "Query a remote agent and print JSON",
        "tanist status --api https://db1:8008 --api-ca-file ca.crt --json",
    ),
    ("Show a summary of recent events", "tanist history"),
    ("Show every event in detail", "tanist history --verbose"),
    ("Check the cluster, ignoring one known finding", "tanist doctor --except TAN0761"),
    ("Print the dashboard once", "tanist top --once"),
    ("Show the end of both logs", "tanist logs"),
    ("Follow PostgreSQL's log", "tanist logs postgres --follow"),
    ("Check that this member is the primary or a current standby", "tanist health"),
    ("Wait until the cluster has settled", "tanist health cluster --wait 2m"),
    ("Check a standalone proxy", "tanist health --proxy 127.0.0.1:6432"),
    ("Open a session on the primary", "tanist psql"),
    ("Make db2 the primary", "tanist switchover --to db2"),
    ("Schedule a switchover in two hours", "tanist switchover --at +2h"),
    ("Perform a rolling restart of all members", "tanist restart"),
    ("Restart db3 in ten minutes", "tanist restart db3 --at +10m"),
    ("Put db2 in maintenance for two hours", "tanist maintenance db2 on --for 2h"),
    ("End maintenance early", "tanist maintenance db2 off"),
    ("Pause automatic failover for 30 minutes", "tanist pause --for 30m"),
    ("Cancel scheduled operation 3", "tanist schedule cancel 3"),
    ("Check and rehearse an upgrade to PostgreSQL 18", "tanist upgrade --to 18 --dry-run"),
    ("Upgrade with programs in an unusual location", "tanist upgrade --to 18 --pg-bin /opt/pg18/bin"),
    ("Remove the files of the previous version", "tanist upgrade --remove-old"),
    ("Show what is running", "tanist operation list"),
    ("Wait for a rolling restart to end", "tanist operation follow restart"),
    ("Roll back a CA rotation that cannot reach a member", "tanist operation cancel ca-rotation"),
    ("Show the current settings", "tanist settings show"),
    ("Set a PostgreSQL parameter on all members", "tanist settings set work_mem=8MB"),
    ("Reset a setting to its default", "tanist settings set work_mem="),
    ("Set the failure detection time to 5 seconds", "tanist settings set failure_detection_ms=5000"),
    (
        "Allow user app to connect from one network",
        "tanist settings hba add 'host shop app 10.0.0.0/8 scram-sha-256'",
    ),
    ("Reject clients that match no rule", "tanist settings hba catch-all off"),
    ("Turn backups on", "tanist settings set backup.repository=/mnt/backups"),
    ("Revert the last change", "tanist settings undo"),
    ("Create a join token for a standby", "tanist member add db2"),
    ("Create a join token for a witness", "tanist member add w1 --witness"),
    (
        "Make db3 an asynchronous standby that is never promoted automatically",
        "tanist member set db3 --no-sync --no-failover",
    ),
    ("Allow automatic promotion of db3 again", "tanist member set db3 --no-failover=false"),
    ("Remove db3", "tanist member remove db3"),
    ("Renew the certificates of all members", "tanist certs rotate"),
    ("Prepare a standalone proxy", "tanist certs proxy app1 --to /etc/tanist/app1"),
    ("List the clients of one database", "tanist clients --database shop"),
    ("End all sessions of a role", "tanist clients disconnect --role contractor"),
    ("Create a token for a scheduled job", "tanist token create cron --role operate --days 90"),
    ("Revoke it", "tanist token revoke cron"),
    ("Take a full backup", "tanist backup now --full"),
    ("Show what can be restored", "tanist backup list"),
    (
        "List the backups of a cluster that is gone",
        "tanist backup list --repository s3://backups/shop --credentials-file s3.env",
    ),
    (
        "Take the running cluster back to a restore point",
        "tanist restore --in-place --to name:before-migration",
    ),
    ("Verify the repository and test a restore", "tanist backup verify"),
    (
        "Preview a restore of all archived WAL",
        "tanist restore --repository /mnt/backups --to latest --dry-run",
    ),
    (
        "Inspect the data as of a point in time",
        "tanist restore --repository /mnt/backups --to 2026-11-24T14:30:00Z --data-dir /srv/rescue --pause",
    ),
    ("Discard the paused restore", "tanist restore --cancel --data-dir /srv/rescue"),
    (
        "Replace a lost cluster",
        "tanist restore --repository /mnt/backups --to latest --name db1 --address 10.0.0.1",
    ),
    ("Force a failover to db2", "tanist failover --to db2"),
    (
        "Preview a failover that gives up the commits that only db1 has",
        "tanist failover --accept-loss db1 --dry-run",
    ),
    ("Re-clone db3", "tanist reinit db3"),
    ("Preview a switchover to the second site", "tanist site move --dry-run"),
    ("Let standby cluster west replicate from this cluster", "tanist site link west --output west.link"),
    ("Show the data loss of promoting this standby cluster", "tanist site promote --dry-run"),
    ("Preview the recovery after losing db1 and db2", "tanist force-new-store --dead db1,db2 --dry-run"),
    ("Validate this host's configuration", "tanist run --check"),
    ("Run a proxy prepared by 'tanist certs proxy'", "tanist proxy --config /etc/tanist/app1/proxy.toml"),
    ("Convert a PgBouncer configuration", "tanist import pgbouncer pgbouncer.ini >proxy.toml"),
    (
        "Extract the cluster settings from a Patroni configuration",
        "tanist import patroni patroni.yml --only settings >settings.toml",
    ),
    ("Save the alerting rules", "tanist export prometheus --alerts >alerts.yml"),
    (
        "Print a JDBC connection string",
        "tanist export libpq --proxy --user app --database shop --driver jdbc",
    ),
    ("Show instance shop and its read replicas", "tanist rds status shop --region us-east-1"),
    (
        "Create a cross-region read replica",
        "tanist rds replica create shop-dr --source shop --source-region us-east-1 --region us-west-2",
    ),
    ("Preview a Multi-AZ failover", "tanist rds failover shop --dry-run"),
    ("Run the demo with two database members and a WAL witness", "tanist demo --nodes 2 --wal-witness"),
    ("Start a three-member cluster in ./playground", "tanist playground up"),
    ("Stop the cluster and delete its data", "tanist playground down --wipe"),
    ("Simulate the loss of the primary's host and save a report", "tanist drill node --report node.html"),
    ("Fail if a switchover blocks writes for more than 2 seconds", "tanist drill switchover --max-gap 2"),
    ("Install completion for bash", "tanist completions bash >/etc/bash_completion.d/tanist"),
    ("Install the man pages", "tanist man --to /usr/local/share/man/man1"),
];

/// The examples of a command such as `tanist member`, as lines of a shell script. `tanist` itself has none.
pub fn lines(path: &str) -> Vec<String> {
    let belongs =
        |line: &str| line.strip_prefix(path).is_some_and(|rest| rest.is_empty() || rest.starts_with(' '));
    let own = EXAMPLES.iter().filter(|(_, line)| path != "tanist" && belongs(line));
    own.flat_map(|(description, line)| [format!("# {description}"), (*line).to_string()]).collect()
}
