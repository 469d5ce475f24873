# syntax=docker/dockerfile:1
# Build from the repository root:
#   docker build -f cluster-config/container/Dockerfile -t warren .
# For development and tests only, an image in which guest can log in from other hosts:
#   docker build -f cluster-config/container/Dockerfile --target development -t warren:development .
# Run a single node:
#   docker run -p 5672:5672 -p 15672:15672 -v warren:/var/lib/warren \
#     -e WARREN_DEFAULT_USER=admin -e WARREN_DEFAULT_PASSWORD=SECRET warren
FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends g++ make libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked -p warren -p warrenctl && install -D -t /out target/release/warren target/release/warrenctl

FROM debian:bookworm-slim AS runtime
RUN apt-get update && apt-get install -y --no-install-recommends libstdc++6 ca-certificates && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --user-group --home-dir /var/lib/warren --shell /usr/sbin/nologin warren \
    && install -d -m 755 /etc/warren \
    && install -d -o warren -g warren -m 700 /var/lib/warren /etc/warren/certificates /var/lib/rabbitmq /var/lib/rabbitmq/mnesia \
    && install -d -o warren -g warren -m 755 /etc/rabbitmq /etc/rabbitmq/conf.d \
    && for tool in ctl -diagnostics -plugins -queues -streams -upgrade; do ln -s warrenctl "/usr/bin/rabbitmq$tool"; done \
    && ln -s docker-entrypoint.sh /usr/bin/rabbitmq-server
COPY --from=build /out/warren /out/warrenctl /usr/bin/
COPY --chmod=755 cluster-config/container/docker-entrypoint.sh /usr/bin/
COPY --chmod=644 cluster-config/container/warren.toml /etc/warren/warren.toml
ENV WARREN_CONFIG=/etc/warren/warren.toml
USER 10001:10001
WORKDIR /var/lib/warren
VOLUME /var/lib/warren
# AMQP, HTTP, metrics and peer connections.
EXPOSE 5672 15672 15692 7671/udp
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s \
    CMD ["warrenctl", "--quiet", "check", "is-in-service"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/docker-entrypoint.sh"]

# Anybody who reaches this image's ports can log in as the administrator guest.
FROM runtime AS development
ENV WARREN_LIMITS_LOOPBACK_USERS=[]

# The last stage is the default target.
FROM runtime AS production
