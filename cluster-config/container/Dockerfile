# syntax=docker/dockerfile:1
# Build from the repository root:
#   docker build -f cluster-config/container/Dockerfile -t warren .
FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends g++ libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked -p warren -p warrenctl && install -D -t /out target/release/warren target/release/warrenctl

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends libstdc++6 && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --user-group --home-dir /var/lib/warren --shell /usr/sbin/nologin warren \
    && install -d -o warren -g warren -m 700 /var/lib/warren
COPY --from=build /out/warren /out/warrenctl /usr/bin/
USER 10001:10001
WORKDIR /var/lib/warren
VOLUME /var/lib/warren
# AMQP, HTTP and peer links.
EXPOSE 5672 15672 7671/udp
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/warren"]
CMD ["--config", "/etc/warren/warren.toml"]
