# docker build --build-arg COMMIT=$(git rev-parse --short=12 HEAD) --tag quorate .
FROM rust:1-bookworm AS build
WORKDIR /src
COPY Cargo.toml ./
COPY scripts scripts
RUN scripts/install-deps
COPY . .
ARG COMMIT=
# The caches keep RocksDB between builds.
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    QUORATE_BUILD_COMMIT="$COMMIT" cargo build --release --locked --package kv-service --bin kv-service \
    && cp target/release/kv-service /usr/bin/kv-service

FROM debian:bookworm-slim
LABEL org.opencontainers.image.description="Quorate, a replicated key-value store. On x86-64 it needs a CPU with SSE 4.2 and PCLMULQDQ."
# Any user id may write to this directory. The node creates private directories in it, and writes nowhere else.
RUN useradd --uid 10001 --user-group --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate \
    && install -d -m 1777 /var/lib/quorate
COPY --from=build /usr/bin/kv-service /usr/bin/kv-service
USER 10001
# A node without --tls-dir keeps its development certificates under HOME, which is / for an unknown user id.
ENV HOME=/var/lib/quorate
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 7001/udp 7001/tcp 8001/tcp
ENTRYPOINT ["kv-service"]
# A cluster of one node, on the container's loopback.
CMD ["--engine", "raft", "--data-dir", "/var/lib/quorate/data"]
