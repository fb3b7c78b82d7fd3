# Installs and starts a Kubernetes cluster of one machine, with a real kubelet. Sourced by run.sh.
#
# No image is pulled. The machine has the address 10.99.0.1, and one link to a network namespace called `outside`.
# shellcheck shell=bash disable=SC2154 # run.sh sets the variables that this file does not

conda_packages=(kubernetes-server=1.34.3 kubernetes-node=1.34.3 kubernetes-client=1.34.3 kubernetes-helm=4.2.0)
conda_packages+=(etcd=3.4.16)
# conda-forge has neither containerd nor nftables. These have the versions of the distribution's release, because its
# archive drops a version when it publishes a security update.
debian_packages=(containerd runc containernetworking-plugins nftables libnftables1 libnftnl11 libjansson4 libedit2)
programs=$cache/kubernetes-$(cksum <<<"${conda_packages[*]} ${debian_packages[*]}" | cut -d' ' -f1)
machine=10.99.0.1

say() {
    printf '[%4d s] %s\n' "$SECONDS" "$*"
}

# Usage: wait_until DESCRIPTION COMMAND...
wait_until() {
    local what=$1 deadline=$((SECONDS + 240)) output=$workdir/logs/last-attempt.log
    shift
    until "$@" &>"$output"; do
        [ $SECONDS -lt $deadline ] || fail "timed out waiting until $what. The last attempt printed: $(tail "$output")"
        sleep 1
    done
}

download_programs() {
    local package
    command -v micromamba >/dev/null || { echo "error: micromamba is not installed" >&2 && exit 2; }
    rm -rf conda debian ./*.deb
    # With this home, micromamba keeps its downloads and its list of environments in the cache directory too.
    HOME=$PWD MAMBA_ROOT_PREFIX=$PWD/mamba \
        micromamba create --quiet --yes --prefix "$PWD/conda" --override-channels -c conda-forge "${conda_packages[@]}"
    # Installing these packages would start their services on the host.
    apt-get download -qq "${debian_packages[@]}"
    for package in ./*.deb; do dpkg-deb --extract "$package" debian; done
    rm -rf mamba ./*.deb
    # Every pod needs a container that only holds its namespaces.
    gcc -static -x c -o pause - <<<$'#include <unistd.h>\nint main(void) { for (;;) pause(); }'
}

install_programs() {
    local program
    for program in curl gcc ip jq openssl python3 strip; do
        command -v $program >/dev/null && continue
        echo "$program is missing: apt-get install build-essential curl iproute2 jq openssl python3" >&2
        exit 2
    done
    install_once "$programs" download_programs
    PATH=$programs/conda/bin:$programs/debian/usr/bin:$programs/debian/usr/sbin:$PATH
}

# Prints the mount point, the type and the options of each cgroup hierarchy.
list_hierarchies() {
    findmnt --raw --noheadings --types cgroup,cgroup2 --output TARGET,FSTYPE,FS-OPTIONS
}

# Moves this process into a new cgroup in each hierarchy. These become the roots of the cgroup namespace, so Kubernetes
# cannot see or change any other.
enter_cgroups() {
    local mount type options parent cgroup file
    while read -r mount type options; do
        # In version 1, the test stays within the limits of its caller. In version 2, a cgroup with processes cannot
        # give controllers to its children.
        parent=$mount
        if [ "$type" = cgroup ]; then
            parent+=$(awk -F: -v options=",$options," '$2 && index(options, "," $2 ",") { print $3 }' /proc/self/cgroup)
        fi
        cgroup=${parent%/}/${workdir##*/}
        mkdir "$cgroup"
        echo "$cgroup" >>"$workdir/cgroups"
        if [[ $options = *cpuset* ]]; then
            for file in cpuset.cpus cpuset.mems; do cat "$parent/$file" >"$cgroup/$file"; done
        fi
        echo $$ >"$cgroup/cgroup.procs"
    done <<<"$(list_hierarchies)"
}

# Ends the processes that are still in the test's cgroups, as after a signal, and removes the cgroups.
remove_cgroups() {
    local cgroup
    [ -e "$workdir/cgroups" ] || return 0
    while read -r cgroup; do
        # A cgroup is busy until the kernel has ended its last process.
        for _ in {1..50}; do
            find "$cgroup" -name cgroup.procs -exec xargs -r -a {} kill -KILL \; 2>/dev/null || true
            find "$cgroup" -depth -type d -exec rmdir {} + 2>/dev/null || true
            [ -e "$cgroup" ] || continue 2
            sleep 0.2
        done
        echo "warning: failed to remove the cgroup $cgroup" >&2
    done <"$workdir/cgroups"
}

# Mounts each hierarchy again, which then shows only the cgroups of this namespace.
isolate_cgroups() {
    local mount type options
    while read -r mount type options; do
        umount "$mount"
        mount -t "$type" -o "$options" "$type" "$mount"
    done <<<"$(list_hierarchies)"
    if [ -e /sys/fs/cgroup/cgroup.controllers ]; then
        mkdir /sys/fs/cgroup/test
        echo $$ >/sys/fs/cgroup/test/cgroup.procs
        sed 's/[^ ]*/+&/g' /sys/fs/cgroup/cgroup.controllers >/sys/fs/cgroup/cgroup.subtree_control
    fi
}

# Hides or protects everything on the host that Kubernetes would write to.
isolate_mounts() {
    local dir setting
    mkdir "$workdir/etc" "$workdir/etc-work"
    mount -t overlay -o "lowerdir=/etc,upperdir=$workdir/etc,workdir=$workdir/etc-work" overlay /etc
    for dir in /run /var/lib /var/log; do mount -t tmpfs tmpfs $dir; done
    mkdir "$workdir/logs/pods" /var/log/pods
    mount --bind "$workdir/logs/pods" /var/log/pods

    # No namespace covers these kernel settings. The kubelet insists on three values, so plain files pretend to them.
    for dir in /proc/sys/{fs,kernel,vm} /sys/module; do mount --bind -o ro "$dir" "$dir"; done
    for setting in vm/overcommit_memory=1 kernel/panic=10 kernel/panic_on_oops=1; do
        echo "${setting#*=}" >"$workdir/${setting#*/}"
        mount --bind "$workdir/${setting#*/}" "/proc/sys/${setting%=*}"
    done
}

create_network() {
    hostname machine
    ip link set lo up
    ip netns add outside
    ip link add uplink type veth peer name uplink netns outside
    ip address add $machine/24 dev uplink
    ip link set uplink up
    # The outside has no route to pods or Services. The machine needs a default route to send anything to a Service.
    ip -netns outside address add 10.99.0.2/24 dev uplink
    ip -netns outside link set uplink up
    ip route add default via 10.99.0.2
    echo 1 >/proc/sys/net/ipv4/ip_forward

    printf '%s\n' "nameserver $machine" "search default.svc.cluster.local svc.cluster.local cluster.local" \
        "options ndots:5" >"$workdir/resolv"
    # The file can be a link into /run, or a mount point.
    [ ! -L /etc/resolv.conf ] || { rm /etc/resolv.conf && touch /etc/resolv.conf; }
    mount --bind "$workdir/resolv" /etc/resolv.conf
}

write_configuration() {
    openssl genrsa -out "$workdir/accounts.key" 2048 2>/dev/null
    echo "test,admin,1,system:masters" >"$workdir/tokens"
    install -m 600 /dev/stdin "$KUBECONFIG" <<EOF
apiVersion: v1
kind: Config
current-context: test
clusters: [{name: test, cluster: {server: "https://127.0.0.1:6443", insecure-skip-tls-verify: true}}]
users: [{name: test, user: {token: test}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
EOF
    mkdir "$workdir/cni"
    cat >"$workdir/cni/pods.conflist" <<EOF
{"cniVersion": "0.4.0", "name": "pods", "plugins": [
  {"type": "ptp", "ipam": {"type": "host-local", "subnet": "10.244.0.0/24", "routes": [{"dst": "0.0.0.0/0"}]}}
]}
EOF
    cat >"$workdir/containerd.toml" <<EOF
version = 2
root = "$workdir/containerd"
disabled_plugins = ["io.containerd.internal.v1.opt"] # it writes to /opt
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "pause:test"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$programs/debian/usr/lib/cni", conf_dir = "$workdir/cni"}
EOF
    cat >"$workdir/kubelet.yaml" <<EOF
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
cgroupDriver: cgroupfs
enforceNodeAllocatable: []
failSwapOn: false
oomScoreAdj: 0
# This makes the kubelet tolerate the kernel settings that it cannot change.
featureGates: {KubeletInUserNamespace: true}
# The host's disk may be nearly full, and a deleted image could not be pulled again.
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
clusterDNS: [$machine]
clusterDomain: cluster.local
resolvConf: ""
makeIPTablesUtilChains: false
volumePluginDir: $workdir/volume-plugins
EOF
}

# Usage: start NAME COMMAND...
start() {
    "${@:2}" &>"$workdir/logs/$1.log" </dev/null &
}

import_images() {
    python3 tests/kubernetes/image.py pause:test "$programs/pause" | ctr --namespace k8s.io images import - >/dev/null
    python3 tests/kubernetes/image.py dohle:test "$workdir/dohle" | ctr --namespace k8s.io images import - >/dev/null
}

start_programs() {
    start etcd etcd --data-dir /run/etcd
    # The feature gate copies a machine's zone to its pods, which is the default from Kubernetes 1.35 on.
    start api-server kube-apiserver --etcd-servers http://127.0.0.1:2379 --cert-dir "$workdir/api-server" \
        --token-auth-file "$workdir/tokens" --authorization-mode RBAC --service-account-issuer https://test \
        --service-account-key-file "$workdir/accounts.key" --service-account-signing-key-file "$workdir/accounts.key" \
        --service-cluster-ip-range 10.96.0.0/24 --advertise-address $machine \
        --kubelet-preferred-address-types InternalIP --feature-gates PodTopologyLabelsAdmission=true
    start containerd containerd --config "$workdir/containerd.toml"
    wait_until "containerd responds" ctr version
    import_images
    wait_until "the API server is ready" kubectl get --raw /readyz

    # As in real clusters, each controller has its own account. The admission policy depends on that.
    start controller-manager kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0 \
        --use-service-account-credentials --service-account-private-key-file "$workdir/accounts.key" \
        --flex-volume-plugin-dir "$workdir/volume-plugins"
    start scheduler kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false --secure-port 0
    start kubelet kubelet --kubeconfig "$KUBECONFIG" --config "$workdir/kubelet.yaml" --root-dir "$workdir/kubelet" \
        --cert-dir "$workdir/kubelet-certificates" --node-ip $machine --node-labels topology.kubernetes.io/zone=zone-a
    # The zeros leave the kernel's settings alone.
    start proxy env "LD_LIBRARY_PATH=$programs/debian/usr/lib/$(gcc -print-multiarch)" \
        kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/24 --oom-score-adj 0 \
        --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
    start dns python3 tests/kubernetes/dns.py $machine
    wait_until "the machine is ready" kubectl wait --for condition=Ready node/machine --timeout 5s
    wait_until "pods can be created" kubectl get serviceaccount default
}

# Creates empty volumes. A volume whose claim was deleted is never used again.
create_volumes() {
    local index
    for index in {1..10}; do
        mkdir -p "$workdir/volumes/volume-$index"
        cat <<EOF
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$index}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: $workdir/volumes/volume-$index}
  nodeAffinity:
    required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}
EOF
    done | kubectl create -f - >/dev/null
}

start_cluster() {
    say "Starting Kubernetes"
    # kubectl and helm keep their caches in the temporary directory. The Python client stays in the real cache.
    export XDG_CACHE_HOME=${cache%/*} HELM_CACHE_HOME=$workdir/helm HOME=$workdir KUBECONFIG=$workdir/kubeconfig
    export no_proxy='*' NO_PROXY='*'
    isolate_cgroups
    isolate_mounts
    create_network
    write_configuration
    start_programs
    create_volumes
}
