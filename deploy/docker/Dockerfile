# The image contains one static binary. By default it runs one node in the place of RabbitMQ.
# Build it from the root of the repository:
#
#   docker build -f deploy/docker/Dockerfile -t quorate:0.2.0 .
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
# Link statically against glibc rather than musl, whose allocator scales poorly with many threads. Host names still resolve in an
# empty image, because glibc has the `files` and `dns` backends built in since 2.34.
RUN target="$(rustc -vV | sed -n 's/^host: //p')" \
    && cargo build --profile dist --locked --package quorate-cli --target "$target" \
        --config 'build.rustflags=["-Ctarget-feature=+crt-static"]' \
    && install -D -m 755 "target/$target/dist/quorate" /image/quorate \
    && sh deploy/docker/lay-out /image

FROM scratch
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="A clustered, durable publish/subscribe broker" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.springframework.boot.service-connection="rabbitmq"
COPY --from=build /image /
COPY deploy/docker/single-node.toml /etc/quorate/single-node.toml
# A node that starts as root gives its data directory to this user, and continues as this user.
ENV QUORATE_RUN_AS=10001
# The places where Compose files mount a volume. The last is always mounted, because the image declares it.
ENV QUORATE_DATA_VOLUMES=/var/lib/quorate,/bitnami/rabbitmq/mnesia,/bitnami/rabbitmq,/bitnami,/var/lib/rabbitmq/mnesia,/var/lib/rabbitmq/data,/var/lib/rabbitmq
# Only one is declared, because the node could not tell a second anonymous volume from the user's.
VOLUME /var/lib/rabbitmq
EXPOSE 1883 5672 15672 15692
STOPSIGNAL SIGTERM
# The image has no shell or curl, so the binary itself queries the node's HTTP port.
HEALTHCHECK --interval=2s --timeout=20s --start-period=60s --retries=15 CMD ["/quorate", "health"]
ENTRYPOINT ["/quorate"]
CMD ["serve", "--config", "/etc/quorate/single-node.toml"]
