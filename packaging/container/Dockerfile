# Adds Tanist to a base image. First put the `tanist` binary and its `copyright` file (tools/notices) in this directory.
#
# The base provides the PostgreSQL server and clients, bash, and nss_wrapper for user IDs without a passwd entry.
ARG BASE_IMAGE=postgres:17-bookworm
FROM ${BASE_IMAGE}

USER 0
# Backups and restores need pgBackRest, and CA certificates for S3. A base without apt must provide them itself.
ARG INSTALL_PGBACKREST=true
RUN if [ "$INSTALL_PGBACKREST" = true ] && ! command -v pgbackrest && command -v apt-get; then \
      apt-get update && apt-get install --yes --no-install-recommends pgbackrest ca-certificates \
      && rm -rf /var/lib/apt/lists/*; \
    fi
# Further apt packages, such as a second major version of PostgreSQL for `tanist upgrade`.
ARG EXTRA_PACKAGES=
RUN if [ -n "$EXTRA_PACKAGES" ]; then \
      apt-get update && apt-get install --yes --no-install-recommends $EXTRA_PACKAGES && rm -rf /var/lib/apt/lists/*; \
    fi
COPY tanist tanist-entrypoint /usr/bin/
# The pattern always matches copyright.txt, so a script that copies only the binary still works.
COPY copyright* /usr/share/doc/tanist/
# New volumes inherit these owners. Group 0 is the group of a user ID that the image does not know.
RUN tanist --version && psql --version \
    && install -d -o 999 -g 0 -m 770 /var/lib/tanist /backups /secrets/member /secrets/proxy

ENV TANIST_LOG_STDOUT=true \
    TMPDIR=/dev/shm \
    PGDATA=/var/lib/tanist/pgdata \
    PGHOST=/var/lib/tanist/run \
    PGUSER=postgres
USER 999:999
WORKDIR /
VOLUME /var/lib/tanist
EXPOSE 5432 6432 6433 8008 8009
# The base may set SIGINT, which skips the switchover.
STOPSIGNAL SIGTERM
HEALTHCHECK --interval=5s --timeout=5s --start-period=5m CMD ["tanist", "health", "liveness"]
ENTRYPOINT ["tanist-entrypoint"]
CMD ["run"]
