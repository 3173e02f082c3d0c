#!/bin/bash
# A real Kubernetes on one node: kubeadm, kubelet, containerd, kube-proxy and CoreDNS. Its own store is Ferrite.
# `cargo xtask node-tools` checks the machine and downloads the programs. No registry of images is needed.
#
#   node.sh run DIR [ETCD]         runs a node in the new directory DIR until standard input ends, then deletes DIR.
#                                  ETCD is another program for the store, which gets the name of kubeadm's default image.
#   node.sh up DIR                 starts a node in the background
#   node.sh down DIR               ends that node
#   node.sh in DIR COMMAND...      runs a command on the node, with kubectl and helm
#   node.sh load DIR               imports the programs in FERRITE_BIN_DIR again, as ferrite-etcd:VERSION and ferrite-etcd:next
#   node.sh load DIR ETCD NAME...  imports an image with this server, and the current etcdctl and etcdutl
#
# The node has its own network without a route out, and its own mounts and processes. It changes no setting of the host's kernel.
# Its processes stay in the caller's cgroups for CPU and memory, so limits of pods are not enforced. Neither are network policies.
set -euo pipefail

usage() { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
[ $# -ge 2 ] || usage
SELF=$(realpath "$0")
ROOT=${SELF%/testing/testkit/*}
TARGET=$(realpath "${CARGO_TARGET_DIR:-$ROOT/target}")
PROGRAMS=$(realpath -m "${FERRITE_BIN_DIR:-$TARGET/suite}")
TOOLS=$TARGET/node-tools
VERB=$1
DIR=$(realpath -m "$2")
shift 2

VERSION=$(sed -n 's/^version = "\(.*\)"$/\1/p' "$ROOT/Cargo.toml")
IMAGES=("ferrite-etcd:$VERSION" ferrite-etcd:next)
IP=10.244.0.1
OWN_CGROUPS=(devices freezer pids)
ENVIRONMENT=(env -i HOME="$DIR" KUBECONFIG=/etc/kubernetes/admin.conf CARGO_TARGET_DIR="$TARGET" FERRITE_BIN_DIR="$PROGRAMS"
    PATH="$TOOLS/bin:$TOOLS/servers:$TOOLS/debian/usr/bin:$TOOLS/debian/usr/sbin:/usr/sbin:/usr/bin:/sbin:/bin")

# Repeats a command until it succeeds, for at least a minute.
retry() {
    for _ in {1..300}; do
        if "$@" > /dev/null 2>&1; then return; fi
        sleep 0.2
    done
    "$@"
}

libraries() { { ldd "$@" 2> /dev/null || true; } | grep -oP '/\S+(?= \(0x)' | sort -u; }

# image "NAME..." PROGRAM...: imports an image with the programs and a shell. The first program is its command.
image() {
    local names=$1 command=Cmd work utilities=(/bin/{sh,rm,mv,cp,sync,date,find,sleep,cat,ls,id,touch,head,df,mkdir,getent})
    shift
    [ "${1##*/}" != pause ] || command=Entrypoint
    work=$(mktemp -d -p "$DIR")
    mkdir -p "$work"/layer/{usr/local/bin,bin,etc,tmp,var/lib/etcd}
    chmod 1777 "$work"/layer/{tmp,var/lib/etcd}
    cp -L "$@" "$work/layer/usr/local/bin"
    cp -L "${utilities[@]}" "$work/layer/bin"
    libraries "$@" "${utilities[@]}" "$TOOLS/servers/kube-apiserver" | xargs cp -L --parents -t "$work/layer"
    # A compiler outside the distribution keeps its runtime in a directory that only this cache names.
    cp /etc/ld.so.cache "$work/layer/etc"
    echo 'hosts: files dns' > "$work/layer/etc/nsswitch.conf"
    echo 'root:x:0:0::/:/bin/sh' > "$work/layer/etc/passwd"
    echo 'root:x:0:' > "$work/layer/etc/group"
    tar -C "$work/layer" --mode=a+rX -cf "$work/layer.tar" .
    # The user, directory and variables are those of the Dockerfile.
    cat > "$work/config.json" << END
{"architecture": "$(dpkg --print-architecture)", "os": "linux",
 "rootfs": {"type": "layers", "diff_ids": ["sha256:$(sha256sum < "$work/layer.tar" | cut -c1-64)"]},
 "config": {"User": "0:0", "WorkingDir": "/var/lib/etcd", "Env": ["PATH=/usr/local/bin:/bin", "ETCDCTL_API=2"], "$command": ["${1##*/}"]}}
END
    printf '[{"Config": "config.json", "Layers": ["layer.tar"], "RepoTags": ["%s"]}]' "${names// /\",\"}" > "$work/manifest.json"
    tar -C "$work" -c manifest.json config.json layer.tar | ctr -n k8s.io images import - > /dev/null
    rm -rf "$work"
}

set_up_mounts() {
    mkdir "$DIR"/{lib,log,etc,etc-work}
    mount --bind "$DIR/lib" /var/lib
    mount --bind "$DIR/log" /var/log
    mount -t tmpfs run /run
    mount -t overlay etc -o "lowerdir=/etc,upperdir=$DIR/etc,workdir=$DIR/etc-work" /etc
    umount -R /sys
    mount -t sysfs -o ro sys /sys
    mount -t tmpfs cgroups /sys/fs/cgroup
    for controller in "${OWN_CGROUPS[@]}"; do
        mkdir "/sys/fs/cgroup/$controller"
        mount -t cgroup -o "$controller" cgroup "/sys/fs/cgroup/$controller"
    done
    mount --make-rshared /
    mount --make-rprivate /sys
    mount --make-rprivate /proc
}

set_up_network() {
    hostname node
    rm -f /etc/hosts /etc/resolv.conf
    printf '127.0.0.1 localhost\n%s node\n' $IP > /etc/hosts
    echo "nameserver $IP" > /etc/resolv.conf
    ip link set lo up
    ip link add cni0 address 02:00:00:00:00:01 type bridge
    ip addr add $IP/16 dev cni0
    ip link set cni0 up
    ip route add default dev cni0
    echo 1 > /proc/sys/net/ipv4/ip_forward
    echo 1 > /proc/sys/net/bridge/bridge-nf-call-iptables
    mkdir "$DIR/cni"
    cat > "$DIR/cni/10.conflist" << END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isGateway": true, "hairpinMode": true,
 "ipam": {"type": "host-local", "subnet": "10.244.0.0/16", "routes": [{"dst": "0.0.0.0/0"}]}}]}
END
}

start_containerd() {
    cat > "$DIR/containerd.toml" << END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.snapshotter.v1.aufs"]
[plugins."io.containerd.grpc.v1.cri"]
  sandbox_image = "local/pause:1"
  restrict_oom_score_adj = true
  disable_cgroup = true
  disable_apparmor = true
  [plugins."io.containerd.grpc.v1.cri".cni]
    bin_dir = "$TOOLS/debian/usr/lib/cni"
    conf_dir = "$DIR/cni"
END
    containerd -c "$DIR/containerd.toml" > /var/log/containerd.log 2>&1 &
    retry test -S /run/containerd/containerd.sock
}

# configure_kubeadm VERSION STORE
configure_kubeadm() {
    # The control plane mounts its programs, which is quicker than to import them.
    local programs="[{name: programs, hostPath: $TOOLS/servers, mountPath: /usr/local/bin, readOnly: true}]"
    cat > "$DIR/kubeadm.yaml" << END
apiVersion: kubeadm.k8s.io/v1beta4
kind: InitConfiguration
localAPIEndpoint: {advertiseAddress: $IP}
nodeRegistration: {name: node, taints: [], imagePullPolicy: Never, criSocket: "unix:///run/containerd/containerd.sock"}
---
apiVersion: kubeadm.k8s.io/v1beta4
kind: ClusterConfiguration
kubernetesVersion: $1
imageRepository: local
controlPlaneEndpoint: "$IP:6443"
encryptionAlgorithm: ECDSA-P256
networking: {serviceSubnet: 10.96.0.0/16}
etcd: {local: {$2}}
apiServer:
  extraVolumes: $programs
controllerManager:
  extraVolumes: $programs
  extraArgs:
    - {name: leader-elect, value: "false"}
    - {name: flex-volume-plugin-dir, value: /var/lib/flex}
    - {name: kube-api-qps, value: "200"}
scheduler:
  extraVolumes: $programs
  extraArgs: [{name: leader-elect, value: "false"}]
---
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
cgroupDriver: cgroupfs
cgroupsPerQOS: false
failSwapOn: false
oomScoreAdj: 0
clusterDNS: [$IP]
volumePluginDir: /var/lib/flex
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 1Mi, nodefs.available: 1Mi, imagefs.available: 1Mi}
localStorageCapacityIsolation: false
fileCheckFrequency: 2s
END
}

# Runs in a mount namespace of its own, where the other cgroups and the kernel's settings are read-only.
run_kubelet() {
    for controller in cpu cpuacct cpuset memory; do
        mkdir -p /sys/fs/cgroup/$controller
        mount -t cgroup -o $controller cgroup /sys/fs/cgroup/$controller
        mount -o remount,bind,ro /sys/fs/cgroup/$controller
    done
    for settings in /proc/sys/{vm,kernel}; do
        mount --bind "$settings" "$settings"
        mount -o remount,bind,ro "$settings"
    done
    # The kubelet must be able to write these settings, so ordinary files replace them.
    for setting in vm/overcommit_memory kernel/panic kernel/panic_on_oops; do
        echo 0 > "/run/${setting#*/}"
        mount --bind "/run/${setting#*/}" /proc/sys/$setting
    done
    exec kubelet --enforce-node-allocatable= --config /var/lib/kubelet/config.yaml --kubeconfig /etc/kubernetes/kubelet.conf --node-ip $IP
}

# start_control_plane [ETCD]
start_control_plane() {
    local version defaults kubeadm store="imageRepository: local/ferrite, imageTag: 3.7.5-0"
    version=$(kubeadm version -o short)
    defaults=$(kubeadm config images list --image-repository local --kubernetes-version "$version")
    image "local/pause:1 $(grep -v etcd <<< "$defaults" | xargs echo local/kube-{apiserver,controller-manager,scheduler}:"${version%.*}.0")" \
        "$TOOLS/bin/pause"
    image "${IMAGES[*]} local/ferrite/etcd:3.7.5-0" "$PROGRAMS"/{etcd,etcdctl,etcdutl}
    if [ $# = 1 ]; then
        image "$(grep etcd <<< "$defaults")" "$1"
        store=
    fi
    # The cluster is configured with patch version 0, so that kubeadm can upgrade it.
    configure_kubeadm "${version%.*}.0" "$store"
    kubeadm init --config "$DIR/kubeadm.yaml" --skip-phases=preflight,addon,show-join-command > /var/log/kubeadm.log 2>&1 &
    kubeadm=$!
    retry test -s /var/lib/kubelet/config.yaml
    IP=$IP unshare --mount --propagation unchanged bash -ec "$(declare -f run_kubelet); run_kubelet" > /var/log/kubelet.log 2>&1 &
    wait $kubeadm
}

start_addons() {
    kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0 \
        --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0 > /var/log/kube-proxy.log 2>&1 &
    # With the usual cache, the name of a replaced pod resolves to its old address for up to 30 seconds.
    cat > "$DIR/Corefile" << END
.:53 {
    bind $IP
    errors
    kubernetes cluster.local in-addr.arpa ip6.arpa {
        kubeconfig $KUBECONFIG
        pods insecure
        ttl 30
    }
    cache 30
}
END
    coredns -conf "$DIR/Corefile" > /var/log/coredns.log 2>&1 &
    # The class binds late, as those of the clouds, kind and k3s do. Each test adds volumes to it.
    kubectl create --validate=false -f - << END
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
volumeBindingMode: WaitForFirstConsumer
END
}

# The first process of the node. When it ends, the kernel kills all others.
init() {
    [ $$ = 1 ] || usage
    umask 022
    {
        set_up_mounts
        set_up_network
        start_containerd
        start_control_plane "$@"
        start_addons
        kubectl wait --for=condition=Ready node/node --timeout=60s
        touch "$DIR/ready"
        wait
    } < /dev/null &
    head -n 1 <&0 &
    wait -n
}

# Prints the directory of the node's cgroup, which is below that of the caller.
cgroup() { echo "/sys/fs/cgroup/$1$(sed -n "s/^[0-9]*:$1://p" /proc/$$/cgroup)/ferrite-node-$$"; }

run() {
    mkdir "$DIR"
    (
        echo $BASHPID > "$DIR/pid"
        for controller in "${OWN_CGROUPS[@]}"; do
            mkdir -p "$(cgroup "$controller")"
            echo 0 > "$(cgroup "$controller")/cgroup.procs"
        done
        exec "${ENVIRONMENT[@]}" unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child --mount-proc \
            bash "$SELF" init "$DIR" "$@"
    ) <&0 > "$DIR/init.log" 2>&1 &
    wait $! || true
    [ -e "$DIR/ready" ] || tail -n 20 "$DIR/init.log" "$DIR"/log/*.log "$DIR"/log/pods/*/*/*.log >&2 || true
    for controller in "${OWN_CGROUPS[@]}"; do
        retry find "$(cgroup "$controller")" -depth -type d -delete || true
    done
    rm -rf "$DIR"
}

up() {
    [ ! -e "$DIR" ] || { echo "$DIR exists" >&2; exit 1; }
    mkfifo "$DIR.stop"
    trap 'rm -f "$DIR.stop" "$DIR.log"' EXIT
    setsid "$SELF" run "$DIR" <> "$DIR.stop" > "$DIR.log" 2>&1 &
    until [ -e "$DIR/ready" ]; do
        kill -0 $! 2> /dev/null || { cat "$DIR.log" >&2; exit 1; }
        sleep 0.2
    done
    mv "$DIR.stop" "$DIR/stop"
}

down() {
    [ -p "$DIR/stop" ] || { echo "no node was started in $DIR" >&2; exit 1; }
    echo 1<> "$DIR/stop"
    retry test ! -e "$DIR"
}

enter() {
    local process
    process=/proc/$(< "$DIR/pid")
    grep -qszxF "$DIR" "$process/cmdline" || { echo "no node runs in $DIR" >&2; exit 1; }
    exec nsenter --target "${process##*/}" --net --mount --uts --ipc --pid="$process/ns/pid_for_children" \
        env --chdir="$PWD" "${ENVIRONMENT[@]}" "$@"
}

load() {
    [ $# != 0 ] || set -- "$PROGRAMS/etcd" "${IMAGES[@]}"
    enter "$SELF" image "$DIR" "${*:2}" "$1" "$PROGRAMS"/{etcdctl,etcdutl}
}

case $VERB in
run | up | down | load | init | image) "$VERB" "$@" ;;
in) enter "$@" ;;
*) usage ;;
esac
