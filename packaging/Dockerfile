# docker build -f packaging/Dockerfile -t dstore .
#
# The first build takes about a quarter of an hour on two cores.
FROM rust:1.100-bookworm AS build
WORKDIR /src
COPY . .
RUN make build && strip --strip-debug target/release/dstore

FROM debian:bookworm-slim
# A container with another user id is in group 0, so that group may write the directories.
RUN apt-get update \
 && apt-get install -y --no-install-recommends ca-certificates libstdc++6 \
 && rm -rf /var/lib/apt/lists/* \
 && groupadd --system --gid 999 dstore \
 && useradd --system --uid 999 --gid 999 --home-dir /nonexistent --shell /usr/sbin/nologin dstore \
 && install -d -o dstore -g root -m 2770 /data /secrets
COPY --from=build /src/target/release/dstore /usr/bin/dstore
# By number, so that Kubernetes can tell that it is not root.
USER 999:999
VOLUME /data
# Clients, other nodes, monitoring.
EXPOSE 6379 7379 9379
# Whether this node is ready for clients.
HEALTHCHECK --interval=5s --timeout=3s --start-period=60s \
  CMD ["bash", "-c", "exec 3<>/dev/tcp/127.0.0.1/9379 && printf 'GET /readyz HTTP/1.0\\r\\n\\r\\n' >&3 && grep -q '^HTTP/1.. 200' <&3"]
# More flags of `dstore start` follow, at least one about a password: docker run -p 127.0.0.1:6379:6379 dstore --protected-mode=false
ENTRYPOINT ["dstore", "start", "--data-dir=/data", "--listen=0.0.0.0:6379", "--admin-listen=0.0.0.0:9379"]
