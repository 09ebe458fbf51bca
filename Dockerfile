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
    QUORATE_BUILD_COMMIT="$COMMIT" cargo build --profile dist --locked --package kv-service --bin kv-service \
    && cp target/dist/kv-service /usr/bin/kv-service

FROM debian:bookworm-slim
LABEL org.opencontainers.image.description="Quorate, a replicated key-value store. On x86-64 it needs a CPU with SSE 4.2 and PCLMULQDQ."
RUN useradd --uid 10001 --user-group --home-dir /var/lib/quorate --shell /usr/sbin/nologin quorate \
    && install -d -o quorate -g quorate -m 700 /var/lib/quorate
COPY --from=build /usr/bin/kv-service /usr/bin/kv-service
COPY deploy/quorate.toml /etc/quorate/quorate.toml
USER 10001
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 7001/udp 7001/tcp 8001/tcp
ENTRYPOINT ["kv-service"]
CMD ["--config", "/etc/quorate/quorate.toml"]
