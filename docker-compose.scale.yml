# A cluster of any size from one service. All members have the same flags, and are named after their containers' IDs.
#
#   compose() { docker compose -p etcd-scale -f docker-compose.scale.yml "$@"; }
#   compose up -d --scale etcd=3
#   compose exec etcd etcdctl cluster init         # once
#   compose up -d --scale etcd=5 --no-recreate     # the new ones wait as spares
#   compose exec etcd etcdctl cluster resize 5
#   compose exec etcd etcdctl top
#
# To shrink it, first let the members with the highest numbers leave, because Compose removes their containers:
#
#   compose exec etcd etcdctl cluster resize 3
#   compose exec --index=5 etcd sh -c 'etcdctl member leave $(hostname)'
#   compose exec --index=4 etcd sh -c 'etcdctl member leave $(hostname)'
#   compose up -d --scale etcd=3 --no-recreate
#
# `compose stop` keeps the data. The members advertise their host names, so `compose start` may give them other addresses.
# A change of this file or of the image gives the volumes to new containers with new host names. These wait for one command:
#
#   compose exec etcd etcdutl recover --data-dir=/var/lib/etcd/data
#
# After `compose down` new containers start empty, and `down -v` deletes the volumes.
# There are no peer certificates, so every container in this network can join and read all data.

services:
  etcd:
    image: ${FERRITE_IMAGE:-ferrite-etcd:latest}
    build:
      context: .
      args:
        BUILDER: ${FERRITE_BUILDER:-rust:1.100-bookworm}
        BASE: ${FERRITE_BASE:-debian:bookworm-slim}
        BINARIES: ${FERRITE_BINARIES:-source}
    restart: "no"
    user: "65532:65532"
    environment:
      - ETCDCTL_API=3
    # A volume without a name, so that each container has its own.
    volumes:
      - /var/lib/etcd
    # The shell inserts the host name, which Docker resolves for all containers in the network.
    command:
      - sh
      - -c
      - >-
        exec etcd
        --join=etcd:2380
        --cluster-size=3
        --data-dir=/var/lib/etcd/data
        --listen-peer-urls=http://0.0.0.0:2380
        --initial-advertise-peer-urls=http://$$HOSTNAME:2380
        --listen-client-urls=http://0.0.0.0:2379
        --advertise-client-urls=http://$$HOSTNAME:2379
