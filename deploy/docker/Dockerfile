# The image contains one static binary and an empty data directory. Build it from the root of the repository:
#
#   docker build -f deploy/docker/Dockerfile -t quorate:0.1.0 .
FROM rust:1.95-bookworm AS build
WORKDIR /src
COPY . .
# Link statically against glibc rather than musl, whose allocator scales poorly with many threads. Host names still resolve in an
# empty image, because glibc has the `files` and `dns` backends built in since 2.34.
RUN target="$(rustc -vV | sed -n 's/^host: //p')" \
    && cargo build --profile dist --locked --package quorate-cli --target "$target" \
        --config 'build.rustflags=["-Ctarget-feature=+crt-static"]' \
    && install -D -m 755 "target/$target/dist/quorate" /image/quorate \
    && install -d -m 750 /image/data

FROM scratch
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="A clustered, durable publish/subscribe broker" \
      org.opencontainers.image.licenses="Apache-2.0"
COPY --from=build /image/quorate /quorate
COPY --from=build --chown=10001:10001 /image/data /var/lib/quorate
ENV QUORATE_DATA_DIR=/var/lib/quorate \
    QUORATE_LISTEN_CLIENT=0.0.0.0:7411 \
    QUORATE_LISTEN_PEER=0.0.0.0:7421 \
    QUORATE_LISTEN_HTTP=0.0.0.0:7431
USER 10001:10001
VOLUME /var/lib/quorate
EXPOSE 5671 5672 7411 7421 7431 15672
STOPSIGNAL SIGTERM
# The image has no shell or curl, so the binary itself queries the node's HTTP port.
HEALTHCHECK --interval=10s --timeout=3s --start-period=60s --retries=3 CMD ["/quorate", "health"]
ENTRYPOINT ["/quorate"]
CMD ["serve"]
