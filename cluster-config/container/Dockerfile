# syntax=docker/dockerfile:1
# Build from the repository root:
#   docker build -f cluster-config/container/Dockerfile -t warren .
# Run a single node:
#   docker run -p 5672:5672 -p 15672:15672 -v warren:/var/lib/warren \
#     -e WARREN_DEFAULT_USER=admin -e WARREN_DEFAULT_PASSWORD=SECRET warren
FROM rust:1.95-bookworm AS build
RUN apt-get update && apt-get install -y --no-install-recommends g++ libclang-dev && rm -rf /var/lib/apt/lists/*
WORKDIR /src
COPY . .
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --release --locked -p warren -p warrenctl && install -D -t /out target/release/warren target/release/warrenctl

FROM debian:bookworm-slim
RUN apt-get update && apt-get install -y --no-install-recommends libstdc++6 ca-certificates && rm -rf /var/lib/apt/lists/* \
    && useradd --system --uid 10001 --user-group --home-dir /var/lib/warren --shell /usr/sbin/nologin warren \
    && install -d -m 755 /etc/warren \
    && install -d -o warren -g warren -m 700 /var/lib/warren /etc/warren/certificates
COPY --from=build /out/warren /out/warrenctl /usr/bin/
COPY --chmod=644 cluster-config/container/warren.toml /etc/warren/warren.toml
ENV WARREN_CONFIG=/etc/warren/warren.toml
USER 10001:10001
WORKDIR /var/lib/warren
VOLUME /var/lib/warren
# AMQP, HTTP and peer connections.
EXPOSE 5672 15672 7671/udp
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s \
    CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/15672 && printf 'GET /api/health HTTP/1.0\\r\\n\\r\\n' >&3 && head -n 1 <&3 | grep -q ' 200 '"]
STOPSIGNAL SIGTERM
ENTRYPOINT ["/usr/bin/warren"]
