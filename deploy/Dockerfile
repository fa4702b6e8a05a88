# One image for the monitor and the keepers: the three programs on top of the official PostgreSQL image.
#   docker build -f deploy/Dockerfile -t pgtandem .

ARG POSTGRES=17

FROM rust:1.100.1-bookworm AS build
WORKDIR /src
COPY . .
RUN cargo build --locked --release --bin pgtandem --bin pgtandem-monitor --bin pgtandem-keeper

FROM postgres:${POSTGRES}-bookworm
# A second major version, for an upgrade.
ARG ALSO=
# curl is for health checks and the Jobs of the chart, ca-certificates for hooks with https://.
RUN apt-get update \
    && apt-get install --yes --no-install-recommends ca-certificates curl pgbackrest ${ALSO:+postgresql-$ALSO} \
    && rm -rf /var/lib/apt/lists/*
COPY --from=build /src/target/release/pgtandem /usr/local/bin/
COPY --from=build /src/target/release/pgtandem-monitor /usr/local/bin/
COPY --from=build /src/target/release/pgtandem-keeper /usr/local/bin/
# Only postgres could read these, and pgBackRest would fail for another user, as on OpenShift. It needs neither.
RUN rm -rf /etc/pgbackrest.conf /var/spool/pgbackrest
# The keeper makes a new copy beside the old data, so the data directory must be a subdirectory of the volume.
RUN install --directory --owner=postgres --group=postgres --mode=0700 /var/lib/pgtandem /run/pgtandem
# With this file, `pgtandem` finds a monitor in its container.
RUN install --directory /etc/pgtandem \
    && echo 'data-dir = "/var/lib/pgtandem/monitor"' > /etc/pgtandem/monitor.toml
VOLUME /var/lib/pgtandem
USER postgres
# The PostgreSQL image sets an entry point and stops with SIGINT. The keeper needs SIGTERM for a planned stop.
ENTRYPOINT []
CMD ["pgtandem", "--help"]
STOPSIGNAL SIGTERM
