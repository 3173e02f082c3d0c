# The container image with etcd, etcdctl and etcdutl. Docker's older builder supports it too: it uses no BuildKit syntax.
#
#   docker build -t ferrite-etcd .             builds the programs from source
#   scripts/docker-image.sh                    copies programs built outside; works without an image registry
#
# BUILDER   the image that builds the programs (source) or only copies them (prebuilt)
# BASE      the image that they run on: needs a /bin/sh and glibc
# BINARIES  source, or prebuilt: copies etcd, etcdctl and etcdutl from target/image
# BUILDER_PLATFORM  that of the machine, to copy prebuilt programs for another --platform without an emulator
ARG BUILDER=rust:1.100-bookworm
ARG BASE=debian:bookworm-slim
# The older builder has no TARGETPLATFORM. "linux" means the platform of the machine.
ARG BUILDER_PLATFORM=${TARGETPLATFORM:-linux}

FROM --platform=${BUILDER_PLATFORM} ${BUILDER} AS build
ARG BINARIES=source
WORKDIR /src
COPY . .
RUN set -eu; \
    case "$BINARIES" in \
        source) cargo build --release --locked --bin etcd --bin etcdctl --bin etcdutl; from=target/release ;; \
        prebuilt) from=target/image ;; \
        *) echo "BINARIES is '$BINARIES': say source or prebuilt" >&2; exit 1 ;; \
    esac; \
    mkdir /out; \
    for program in etcd etcdctl etcdutl; do install -m 0755 "$from/$program" /out/; done
# Prebuilt programs may need a newer glibc than the base has. Only this stage can run them, if it has the same image.
ARG BUILDER
ARG BASE
RUN [ "$BUILDER" != "$BASE" ] || for program in /out/*; do \
        "$program" --help > /dev/null && continue; \
        echo "$program does not start in $BASE: build it with scripts/docker-image.sh" >&2; \
        exit 1; \
    done
# The public CAs, for backups in a bucket: those beside prebuilt programs, those of the builder, or Debian's.
RUN set -eu; \
    cas=/etc/ssl/certs/ca-certificates.crt; \
    if [ "$BINARIES" = prebuilt ] && [ -s target/image/ca-certificates.crt ]; then \
        cas=target/image/ca-certificates.crt; \
    elif [ ! -s "$cas" ]; then \
        apt-get update; \
        apt-get install --yes --no-install-recommends ca-certificates; \
    fi; \
    install -m 0644 "$cas" /ca-certificates.crt
# A new volume gets the mode of this directory, so that any user can create the data directory in it. etcd creates
# that with mode 0700.
RUN mkdir /volume && mkdir -m 1777 /volume/etcd

# No command runs in this stage, so that it may be for another processor.
FROM ${BASE}
ARG VERSION=0.5.0
LABEL org.opencontainers.image.title="Ferrite" \
      org.opencontainers.image.description="etcd, rebuilt in Rust" \
      org.opencontainers.image.licenses="Apache-2.0" \
      org.opencontainers.image.version="${VERSION}"
# So `etcdctl member list` prints the format of version 2, as in the walkthrough.
ENV ETCDCTL_API=2
COPY --from=build /out/ /usr/local/bin/
COPY --from=build /ca-certificates.crt /etc/ssl/certs/ca-certificates.crt
COPY --from=build /volume/ /var/lib/
WORKDIR /var/lib/etcd
EXPOSE 2379 2380
# The same user as in etcd's images. If this image replaces one of them, as in a static pod of kubeadm, keys and data belong to
# root. docker-compose.yml and deploy/kubernetes choose another user.
USER 0:0
# Checks the member in this container. With TLS, set the variables ETCDCTL_ENDPOINTS, ETCDCTL_CACERT, ETCDCTL_CERT and
# ETCDCTL_KEY for etcdctl.
HEALTHCHECK --interval=10s --timeout=8s --start-period=30s --retries=3 \
    CMD ["/bin/sh", "-c", "ETCDCTL_API=3 exec etcdctl endpoint health --command-timeout=5s"]
CMD ["etcd"]
