#!/bin/bash
# A Kubernetes cluster with real kubelets on one machine, without KVM or an image registry.
#
#   nodes.sh tools               add containerd and dnsmasq to $K8S/tools, which has conda-forge's Kubernetes
#   nodes.sh up N IMAGE.tar      start a control plane and N nodes that have this image (from docker save)
#   nodes.sh volumes N           create N persistent volumes, which every node can mount
#   nodes.sh ctr N ARGUMENT...   call the containerd of node N
#   nodes.sh cut_power N         kill node N with all its processes
#   nodes.sh start N             start it again
#   nodes.sh down                stop everything
#
# K8S is a directory with a short path, and $K8S/state/config is the kubeconfig. This needs root on Debian with cgroup v1.
# A machine can have one such cluster.
#
# Each node is a set of network, mount, PID, UTS and cgroup namespaces, and reports the whole machine's CPUs and memory.
# The control plane, DNS and the only kube-proxy run in a further network namespace, the hub, which routes all traffic.
# The machine reaches the API and the services. The cluster has no route out, and does not enforce network policies.
set -euo pipefail
: "${K8S:?}"
self=$(realpath "$0")
T=$(realpath "$K8S/tools")
S=$K8S/state
START_TIMEOUT_SECONDS=180
export PATH=$T/bin:$T/usr/bin:$T/usr/sbin:$PATH:/usr/sbin KUBECONFIG=$S/config
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

hub() { nsenter --net=/run/netns/k8s0 "$@"; }
daemon() { local name=$1; shift; setsid nsenter --net=/run/netns/k8s0 "$@" &> "$S/$name.log" < /dev/null & }
are_nodes_ready() { [ "$(kubectl get nodes | grep -cw Ready)" = "$1" ]; }

wait_until() {  # prints the logs on a timeout, because the caller deletes them next
    local deadline=$((SECONDS + START_TIMEOUT_SECONDS))
    until "$@" &> /dev/null; do
        if [ $SECONDS -ge $deadline ]; then
            tail -n 2 "$S"/*.log "$S"/n?/*log 2> /dev/null | cut -c-200 >&2 || true
            echo "Timed out waiting for: $*" >&2; exit 1
        fi
        sleep 0.5
    done
}

tools() {
    [ ! -e "$T/usr/sbin/dnsmasq" ] || return 0
    mkdir -p "$T"/apt/{lists/partial,cache}; cd "$T/apt"
    # Pod user namespaces need containerd 2. Debian 13 has 1.7; the build in sid also runs on Debian 12.
    echo "deb $(awk '/^URIs/ {print $2; exit}' /etc/apt/sources.list.d/debian.sources) sid main" > sid.list
    sid="apt-get -qq -o Dir::Etc::sourcelist=$PWD/sid.list -o Dir::Etc::sourceparts=- -o Dir::State::lists=$PWD/lists
        -o Dir::Cache=$PWD/cache -o Dir::State::status=/dev/null"
    $sid update; $sid download containerd; apt-get -qq download dnsmasq-base
    for deb in *.deb; do dpkg -x "$deb" "$T"; done
}

up() {
    count=$1; mkdir -p "$S"/{hosts,pause/root}; cd "$S"
    create_network
    start_api_server
    unpack_images "$2"
    wait_until kubectl get --raw /readyz
    daemon manager kube-controller-manager --kubeconfig config --leader-elect=false --secure-port 0 --root-ca-file cert.pem
    daemon scheduler kube-scheduler --kubeconfig config --leader-elect=false --secure-port 0
    daemon dnsmasq dnsmasq -d -C /dev/null --no-resolv --no-hosts --hostsdir="$S/hosts" --address=/#/ -u root
    daemon names "$self" names
    for n in $(seq "$count"); do
        mkdir -p "n$n"; cp -al "$S/images" "n$n/containerd"
        for db in "n$n"/containerd/*/*.db; do cp "$db" copy; mv copy "$db"; done
        hub ip route add "10.22.$n.0/24" via "10.21.0.1$n"; start "$n"
    done
    wait_until are_nodes_ready "$count"
    daemon proxy kube-proxy --kubeconfig config --hostname-override n1 --masquerade-all --conntrack-max-per-core 0 --oom-score-adj 0
}

create_network() {  # nodes are in 10.21.0.0/24, pods in 10.22.0.0/16, and services in 10.23.0.0/24
    ip netns add k8s0
    ip link add k8s up type veth peer name host netns k8s0
    ip addr add 10.24.0.2/30 dev k8s
    hub sh -ec 'sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.send_redirects=0 net.ipv4.conf.default.send_redirects=0
        sysctl -qew net.bridge.bridge-nf-call-iptables=0  # or a pod cannot reach a service on its own node
        ip link add br0 address 02:00:00:00:21:01 type bridge; ip addr add 10.21.0.1/24 dev br0; ip addr add 10.24.0.1/30 dev host
        for link in lo br0 host; do ip link set $link up; done; ip route add 10.23.0.0/24 dev br0'
    for network in 10.21.0.1/32 10.22.0.0/16 10.23.0.0/24; do ip route add $network via 10.24.0.1; done
}

start_api_server() {
    openssl req -x509 -newkey rsa:2048 -nodes -keyout key.pem -out cert.pem -subj /CN=api \
        -addext subjectAltName=IP:10.21.0.1,IP:10.23.0.1 2> /dev/null
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" > tokens.csv
    install -m 600 /dev/stdin config <<END
apiVersion: v1
kind: Config
current-context: test
contexts: [{name: test, context: {cluster: test, user: admin}}]
users: [{name: admin, user: {token: "$token"}}]
clusters: [{name: test, cluster: {server: "https://10.21.0.1:6443", certificate-authority: $S/cert.pem}}]
END
    daemon etcd etcd --data-dir etcd --unsafe-no-fsync
    daemon api kube-apiserver --etcd-servers http://127.0.0.1:2379 --tls-cert-file cert.pem --tls-private-key-file key.pem \
        --advertise-address 10.21.0.1 --token-auth-file tokens.csv --authorization-mode RBAC --allow-privileged \
        --service-cluster-ip-range 10.23.0.0/24 --kubelet-preferred-address-types InternalIP \
        --service-account-issuer https://test --service-account-key-file key.pem --service-account-signing-key-file key.pem
}

unpack_images() {  # once; the nodes get hard links
    ( cd pause; cp /bin/busybox root; tar -C root -cf layer.tar .
      jq -n --arg layer "sha256:$(sha256sum < layer.tar | cut -c-64)" --arg arch "$(dpkg --print-architecture)" '{architecture: $arch,
          os: "linux", config: {Entrypoint: ["/busybox", "sleep", "999d"]}, rootfs: {type: "layers", diff_ids: [$layer]}}' > config.json
      echo '[{"Config": "config.json", "RepoTags": ["registry.example/pause:1"], "Layers": ["layer.tar"]}]' > manifest.json
      tar cf ../pause.tar manifest.json config.json layer.tar )
    printf 'version = 3\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.nri.v1.nri", "io.containerd.internal.v1.opt"]\n' > seed.toml
    unshare -mn containerd -c seed.toml --root "$S/images" --state "$S/seed" -a "$S/seed.sock" &> seed.log & seed=$!
    wait_until test -S seed.sock
    for image in pause.tar "$1"; do command ctr -a "$S/seed.sock" -n k8s.io images import --local "$image" > /dev/null; done
    kill $seed; wait $seed || true
}

volumes() {
    for _ in $(seq "$1"); do
        kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {generateName: volume-}
spec:
  capacity: {storage: 50Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $(mktemp -d "$S/volume.XXXXXX")}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/os, operator: Exists}]}]}}
END
    done
}

ctr() { local n=$1; shift; nsenter --mount -t "$(cat "$S/n$n/pid")" "$T/usr/bin/ctr" -n k8s.io "$@"; }

cut_power() { kill -9 "$(cat "$S/n$1/pid")"; hub ip link del "n$1"; ip netns del "k8s$1"; }

names() {  # the cluster's DNS records, for dnsmasq
    token=$(cut -d, -f1 "$S/tokens.csv")
    api() { curl -sk -H "Authorization: Bearer $token" "https://10.21.0.1:6443/api/v1/$1"; }
    while sleep 2; do
        { api services; api endpoints; } | jq -r '.items[] | "\(.metadata.name).\(.metadata.namespace).svc.cluster.local" as $name |
            if .spec then select(.spec.clusterIP != "None") | "\(.spec.clusterIP) \($name)"
            else select(.metadata.labels["service.kubernetes.io/headless"])
                | .subsets[]?.addresses[]? | "\(.ip) \(.hostname).\($name) \($name)" end' > "$S/names" || continue
        cmp -s "$S/names" "$S/hosts/cluster" || cp "$S/names" "$S/hosts/cluster"
    done
}

start() {  # node $1, in cgroups below the caller's
    ip netns add "k8s$1"; hub ip link add "n$1" up master br0 type veth peer name eth0 address "02:00:00:00:21:1$1" netns "k8s$1"
    ( for c in cpu cpuacct cpuset memory devices freezer blkio pids systemd; do
          d=/sys/fs/cgroup/$c$(sed -n "s/.*[:=]$c://p" /proc/self/cgroup)/k8s$1; mkdir -p "$d"; echo "$d" >> "$S/cgroups"
          [ $c != cpuset ] || for f in cpus mems; do cat "$d/../cpuset.$f" > "$d/cpuset.$f"; done
          [ $c != cpu ] || echo 4096 > "$d/cpu.shares"  # by default, a whole node gets the share of one process
          echo $BASHPID > "$d/cgroup.procs"
      done
      exec setsid nsenter --net="/run/netns/k8s$1" unshare -muiCpf --kill-child --mount-proc "$self" enter "$1" ) &> "$S/n$1/log" < /dev/null &
    echo $! > "$S/n$1/pid"
}

enter() {
    cd "$S/n$1"; mkdir -p var/{lib,log} sysctl; mount --bind var /var; ln -sfn /run /var/run; mount -t tmpfs run /run; mount -t tmpfs none /usr/libexec
    umount -Rl /sys; mount -t sysfs sys /sys; mount -t tmpfs cgroup /sys/fs/cgroup
    for c in cpu cpuacct cpuset memory devices freezer blkio pids; do mkdir "/sys/fs/cgroup/$c"; mount -t cgroup -o $c cgroup "/sys/fs/cgroup/$c"; done
    mkdir /sys/fs/cgroup/systemd; mount -t cgroup -o none,name=systemd cgroup /sys/fs/cgroup/systemd
    # A kubelet would change these for the whole machine. Pods with a user namespace need one /proc that nothing covers.
    mkdir /run/proc; mount -t proc proc /run/proc
    for s in vm/overcommit_memory vm/panic_on_oom kernel/panic kernel/panic_on_oops kernel/keys/root_maxkeys kernel/keys/root_maxbytes; do
        echo 0 > "sysctl/${s##*/}"; mount --bind "sysctl/${s##*/}" "/proc/sys/$s"
    done
    node "$1"
}

node() {
    hostname "n$1"; mount --make-rshared /; ip link set lo up; ip addr add "10.21.0.1$1/24" dev eth0; ip link set eth0 up; ip route add default via 10.21.0.1
    mkdir -p cni; echo '{"cniVersion":"1.0.0","name":"pods","plugins":[{"type":"ptp","ipam":{"type":"host-local","subnet":"10.22.'"$1"'.0/24","routes":[{"dst":"0.0.0.0/0"}]}}]}' > cni/pods.conflist
    cat > containerd.toml <<END
version = 3
root = "$PWD/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
[plugins."io.containerd.cri.v1.images".pinned_images]
sandbox = "registry.example/pause:1"
[plugins."io.containerd.cri.v1.runtime"]
restrict_oom_score_adj = true  # for root without CAP_SYS_RESOURCE
cni = {bin_dirs = ["$T/lib/cni"], bin_dir = "", conf_dir = "$PWD/cni"}
containerd.runtimes.runc = {runtime_type = "io.containerd.runc.v2"}
END
    cat > kubelet.yaml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.21.0.1]
clusterDomain: cluster.local
resolvConf: ""
oomScoreAdj: 0
podPidsLimit: 2000
imageGCHighThresholdPercent: 100
evictionHard: {memory.available: 50Mi}
runtimeRequestTimeout: 10m
END
    containerd -c containerd.toml &> containerd.log &
    # A kubelet exits if containerd is not ready, and containerd has its socket before that. So restart it, as its systemd unit does.
    while sleep 1; do
        kubelet --config kubelet.yaml --kubeconfig "$KUBECONFIG" --node-ip "10.21.0.1$1" --housekeeping-interval 60s || echo "The kubelet exited with $?."
    done &> kubelet.log
}

down() {
    for n in 0 $(ls "$S" | sed -n 's/^n\([0-9]\)$/\1/p'); do ip netns pids "k8s$n" | xargs -r kill -9 2> /dev/null || true; ip netns del "k8s$n" || true; done
    ip link del k8s 2> /dev/null || true
    sleep 5
    [ ! -f "$S/cgroups" ] || while read -r d; do [ ! -d "$d" ] || find "$d" -depth -type d -delete || true; done < "$S/cgroups"
    rm -rf --one-file-system "$S"
}

"$@"
