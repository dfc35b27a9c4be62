# Three members and a proxy on one machine. See docs/handbook/compose.md.
name: tanist

x-container: &container
  image: ${TANIST_IMAGE:-tanist}
  read_only: true
  # Covers the VOLUME of the postgres image, which would leave an unused volume behind for each container.
  # The first path is that of PostgreSQL 18 and later.
  tmpfs: [/var/lib/postgresql, /var/lib/postgresql/data]
  cap_drop: [ALL]
  security_opt: [no-new-privileges]

x-declaration: &declaration
  TANIST_CLUSTER: shop
  TANIST_SEEDS: db1,db2,db3
  TANIST_PROXY_SECRET_FILE: /secrets/proxy/secret

x-server: &server
  <<: *container
  restart: unless-stopped
  # Covers a switchover and the shutdown checkpoint. A container exits as soon as it is done.
  stop_grace_period: 5m
  depends_on:
    secrets:
      condition: service_completed_successfully

x-member: &member
  <<: *server
  shm_size: 256m
  environment:
    <<: *declaration
    TANIST_SECRET_FILE: /secrets/member/secret
    TANIST_PROXY_ENABLED: "false"
    # The members share one machine, so they must not size themselves from its memory.
    TANIST_FIRST_START_MEMORY_MB: "1024"
    TANIST_FIRST_START_DATABASE: app
    TANIST_FIRST_START_USER: app
    TANIST_FIRST_START_PASSWORD_FILE: /secrets/member/app-password
  healthcheck: &healthcheck
    test: [CMD, tanist, health, readiness]
    interval: 5s
    timeout: 5s
    start_period: 5m

services:
  # Generates the secrets that do not exist yet, and exits.
  secrets:
    <<: *container
    network_mode: none
    healthcheck:
      disable: true
    entrypoint: [sh, -euc]
    command:
      - |
        umask 077
        for file in /secrets/member/secret /secrets/member/app-password /secrets/proxy/secret; do
          [ -s $$file ] || od -An -v -N32 -tx1 /dev/urandom | tr -d ' \n' >$$file
          sync $$file
        done
    volumes: ["member-secrets:/secrets/member", "proxy-secret:/secrets/proxy"]

  db1:
    <<: *member
    hostname: db1
    ports: ["127.0.0.1:8008:8008"]
    volumes: ["db1:/var/lib/tanist", "backups:/backups", "member-secrets:/secrets/member:ro", "proxy-secret:/secrets/proxy:ro"]

  db2:
    <<: *member
    hostname: db2
    ports: ["127.0.0.1:8018:8008"]
    volumes: ["db2:/var/lib/tanist", "backups:/backups", "member-secrets:/secrets/member:ro", "proxy-secret:/secrets/proxy:ro"]

  db3:
    <<: *member
    hostname: db3
    ports: ["127.0.0.1:8028:8008"]
    volumes: ["db3:/var/lib/tanist", "backups:/backups", "member-secrets:/secrets/member:ro", "proxy-secret:/secrets/proxy:ro"]

  proxy:
    <<: *server
    hostname: proxy
    command: [proxy]
    environment: *declaration
    ports: ["127.0.0.1:6432:6432", "127.0.0.1:6433:6433"]
    volumes: ["proxy:/var/lib/tanist", "proxy-secret:/secrets/proxy:ro"]
    healthcheck:
      <<: *healthcheck
      test: [CMD, tanist, health, --proxy, "127.0.0.1:6432"]

volumes:
  db1:
  db2:
  db3:
  proxy:
  # Stays empty until backup.repository is set to /backups.
  backups:
  member-secrets:
  proxy-secret:
