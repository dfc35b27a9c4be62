# Every password here begins with "hush".
scope: shop
name: Db-2
restapi: {listen: "0.0.0.0:8008", connect_address: "10.0.0.2:8008", authentication: {username: a, password:hush0}}
etcd3: {url: "https://patroni:hush1@etcd:2379"}
bootstrap:
  dcs:
    ttl: 30
    synchronous_mode: on
    slots:
      old_reader:
    postgresql:
      use_slots: false
      parameters:
        <<: {work_mem: 4MB, jit: false}
        max_connections: 300
        wal_level: hot_standby
        log_file_mode: 0640
        fsync: off
        archive_command: AWS_SECRET_ACCESS_KEY=hush2 wal-g wal-push %p
        app.key: hush3
postgresql:
  listen: 10.0.0.2,127.0.0.1:5433
  data_dir: /srv/pg
  bin_dir: /usr/lib/postgresql/15/bin
  authentication:
    superuser: {username: postgres, password: hush4}
  parameters: {work_mem: 8MB, max_connections: 50}
  pg_hba:
    - host all all 10.0.0.0/24 md5
    - host all all all ldap ldapbindpasswd=hush5
    - host replication all all trust
  callbacks: {on_role_change: tell --loud, on_stop: tell}
  pre_promote: fence -Phush4
  create_replica_methods: [backrest, mine, bare, basebackup]
  backrest: {command: pgbackrest --stanza=shop --delta restore, no_params: True}
  mine: {command: /opt/fetch, retries: 2, from: "ftp://me:hush6@backups"}
  bare: {command: /opt/other, no_params: True}
  basebackup: [verbose, max-rate: 100M]
tags: {nosync: true, failover_priority: 3, clonefrom: true}
of_next_year: {thing: hush7}
