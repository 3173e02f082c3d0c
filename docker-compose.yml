# The three-member cluster of the walkthrough: `docker compose up`, or `docker-compose up` (version 1).
# No `version:` (Compose 2 warns) and no `name:` (Compose 1 refuses): .env names the project.

x-etcd: &etcd
  image: ${FERRITE_IMAGE:-ferrite-etcd:latest}
  restart: "no"
  user: "65532:65532"

services:
  etcd-00:
    <<: *etcd
    # Only this service builds the image of all services, because parallel builds of one tag can fail with "already exists".
    # It must be the first service: Compose 1 looks for the images in this order.
    build:
      context: .
      args:
        BUILDER: ${FERRITE_BUILDER:-rust:1.100-bookworm}
        BASE: ${FERRITE_BASE:-debian:bookworm-slim}
        BINARIES: ${FERRITE_BINARIES:-source}
    container_name: etcd-etcd-00-1
    volumes:
      - etcd-00:/var/lib/etcd
    command:
      - etcd
      - --name=etcd-00
      - --data-dir=/var/lib/etcd/data
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd-00:2380
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd-00:2379
      - --initial-cluster=etcd-00=http://etcd-00:2380,etcd-01=http://etcd-01:2380,etcd-02=http://etcd-02:2380
      - --initial-cluster-token=etcd-cluster-1
      - --initial-cluster-state=new

  etcd-01:
    <<: *etcd
    container_name: etcd-etcd-01-1
    volumes:
      - etcd-01:/var/lib/etcd
    command:
      - etcd
      - --name=etcd-01
      - --data-dir=/var/lib/etcd/data
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd-01:2380
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd-01:2379
      - --initial-cluster=etcd-00=http://etcd-00:2380,etcd-01=http://etcd-01:2380,etcd-02=http://etcd-02:2380
      - --initial-cluster-token=etcd-cluster-1
      - --initial-cluster-state=new

  etcd-02:
    <<: *etcd
    container_name: etcd-etcd-02-1
    volumes:
      - etcd-02:/var/lib/etcd
    command:
      - etcd
      - --name=etcd-02
      - --data-dir=/var/lib/etcd/data
      - --listen-peer-urls=http://0.0.0.0:2380
      - --initial-advertise-peer-urls=http://etcd-02:2380
      - --listen-client-urls=http://0.0.0.0:2379
      - --advertise-client-urls=http://etcd-02:2379
      - --initial-cluster=etcd-00=http://etcd-00:2380,etcd-01=http://etcd-01:2380,etcd-02=http://etcd-02:2380
      - --initial-cluster-token=etcd-cluster-1
      - --initial-cluster-state=new

  # The client ports of the members on this machine's loopback, only with `docker compose --profile ports up`. The members
  # themselves publish nothing. See docs/start/applications.md.
  port-00:
    <<: *etcd
    container_name: etcd-port-00-1
    profiles:
      - ports
    ports:
      - 127.0.0.1:2379:2379
    command: etcd gateway start --listen-addr=0.0.0.0:2379 --retry-delay=1s --endpoints=etcd-00:2379

  port-01:
    <<: *etcd
    container_name: etcd-port-01-1
    profiles:
      - ports
    ports:
      - 127.0.0.1:22379:2379
    command: etcd gateway start --listen-addr=0.0.0.0:2379 --retry-delay=1s --endpoints=etcd-01:2379

  port-02:
    <<: *etcd
    container_name: etcd-port-02-1
    profiles:
      - ports
    ports:
      - 127.0.0.1:32379:2379
    command: etcd gateway start --listen-addr=0.0.0.0:2379 --retry-delay=1s --endpoints=etcd-02:2379

  # A page that shows the cluster, only with `docker compose --profile console up`. Its address is in the output.
  console:
    <<: *etcd
    container_name: etcd-console-1
    profiles:
      - console
    environment:
      - ETCDCTL_API=3
    healthcheck:
      disable: true
    ports:
      - 127.0.0.1:2388:2388
    command:
      - etcdctl
      - console
      - --endpoints=http://etcd-00:2379,http://etcd-01:2379,http://etcd-02:2379
      - --listen=0.0.0.0:2388

  # A backup that saves every change, only with `docker compose --profile backup up`. See docs/run/backup.md.
  backup:
    <<: *etcd
    container_name: etcd-backup-1
    profiles:
      - backup
    healthcheck:
      disable: true
    volumes:
      - backup:/var/lib/etcd
    command:
      - etcdutl
      - backup
      - run
      - /var/lib/etcd/backup
      - --endpoints=http://etcd-00:2379,http://etcd-01:2379,http://etcd-02:2379

volumes:
  backup:
  etcd-00:
  etcd-01:
  etcd-02:
