# shellcheck shell=bash
# A Kubernetes of one machine, for check-pods.sh. It keeps its files in the current directory, and needs namespaces of its own.
machine=10.244.0.1

# daemon PROGRAM [ARGUMENT]...
daemon() { "$@" &>"logs/$1" & }

prepare_machine() {
  local dir file
  # A kubelet changes the settings of the kernel wherever it may.
  [[ ! -w /proc/sys/kernel/panic ]] || fail "cannot start Kubernetes" "this is the machine's real root" "run deploy/helm/check-pods.sh"
  hostname machine
  # Pods with user namespaces need ID-mapped mounts, which this user can make only of its own file systems.
  for dir in /run /var/lib /var/log; do mount -t tmpfs -o mode=755 tmpfs $dir; done
  # Without such an account, the kubelet gives pods ids that this namespace does not have.
  printf 'root:x:0:0::/:/bin/sh\nkubelet:x:1:1::/:/bin/false\n' >passwd
  echo "kubelet:65536:$((110 * 65536))" | tee subuid >subgid
  for file in passwd subuid subgid; do mount --bind $file /etc/$file; done
  mount --make-rshared /
  ip link set lo up
  ip link add cni0 address 02:00:00:00:00:01 type bridge
  ip address add $machine/24 dev cni0
  ip link set cni0 up
  ip route add 10.96.0.0/24 dev cni0
}

start_control_plane() {
  local password common=(--kubeconfig kubeconfig --leader-elect=false --secure-port 0)
  openssl genrsa -out accounts.key 2048 2>/dev/null
  password=$(openssl rand -hex 16)
  echo "$password,admin,1,system:masters" >tokens.csv
  (umask 077 && cat >kubeconfig) <<CONFIG
---
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: c, namespace: farm}}],
 clusters: [{name: c, cluster: {server: "https://$machine:6443", certificate-authority: certs/apiserver.crt}}],
 users: [{name: c, user: {token: "$password"}}]}
CONFIG
  daemon etcd --data-dir /var/lib/etcd --listen-client-urls http://127.0.0.1:2379 --advertise-client-urls http://127.0.0.1:2379 \
    --listen-peer-urls http://127.0.0.1:2380
  daemon kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $machine --cert-dir certs \
    --service-cluster-ip-range 10.96.0.0/24 --authorization-mode RBAC --token-auth-file tokens.csv \
    --service-account-key-file accounts.key --service-account-signing-key-file accounts.key \
    --service-account-issuer https://$machine:6443 --kubelet-preferred-address-types InternalIP
  eventually "the API server is ready" kubectl get --raw /readyz
  daemon kube-controller-manager "${common[@]}" --root-ca-file certs/apiserver.crt --service-account-private-key-file accounts.key \
    --flex-volume-plugin-dir /var/lib/volume-plugins
  daemon kube-scheduler "${common[@]}"
}

start_network() {
  daemon kube-proxy --kubeconfig kubeconfig --proxy-mode iptables --cluster-cidr 10.244.0.0/24 \
    --conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
  # As in most clusters, the answer for a pod's name can be half a minute old.
  cat >Corefile <<CONFIG
. {
  bind $machine
  kubernetes cluster.local {
    kubeconfig kubeconfig c
    ttl 30
  }
  cache 30
}
CONFIG
  daemon coredns
}

# start_kubelet IMAGES: the archive of images must have localhost/pause:1.
start_kubelet() {
  mkdir cni
  cat >cni/pods.conflist <<CONFIG
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
 "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/24"}}]}
CONFIG
  # This user may make no control groups, and containerd 2 has no setting to do without them.
  cat >runc-without-cgroups <<'SCRIPT'
#!/bin/bash -e
if [[ $* =~ \ create\ --bundle\ ([^ ]+) ]]; then
  file=${BASH_REMATCH[1]}/config.json
  spec=$(jq 'del(.linux.cgroupsPath, .linux.resources)' "$file")
  echo "$spec" >"$file"
fi
exec runc "$@"
SCRIPT
  chmod +x runc-without-cgroups
  cat >containerd.toml <<CONFIG
version = 3
imports = []
disabled_plugins = ["io.containerd.internal.v1.opt", "io.containerd.nri.v1.nri"]
[plugins."io.containerd.cri.v1.images"]
pinned_images = {sandbox = "localhost/pause:1"}
[plugins."io.containerd.cri.v1.runtime"]
disable_apparmor = true
restrict_oom_score_adj = true
cni = {bin_dirs = ["/usr/lib/cni"], conf_dir = "$PWD/cni"}
[plugins."io.containerd.cri.v1.runtime".containerd.runtimes.runc]
runtime_type = "io.containerd.runc.v2"
options = {BinaryName = "$PWD/runc-without-cgroups"}
CONFIG
  cat >kubelet.yaml <<CONFIG
---
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, featureGates: {KubeletInUserNamespace: true},
 cgroupsPerQOS: false, enforceNodeAllocatable: [], failSwapOn: false, imageGCHighThresholdPercent: 100,
 evictionHard: {memory.available: 1Mi}, clusterDNS: [$machine], clusterDomain: cluster.local, resolvConf: "",
 volumePluginDir: /var/lib/volume-plugins, authorization: {mode: AlwaysAllow},
 authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}}
CONFIG
  daemon containerd --config containerd.toml
  eventually "containerd has the images" ctr --namespace k8s.io images import "$1"
  daemon kubelet --config kubelet.yaml --kubeconfig kubeconfig --node-ip $machine
  eventually "the kubelet is ready" kubectl wait --for condition=Ready node/machine
}

# make_volumes COUNT: like a cloud's disks, and unlike hostPath, local volumes belong to root until the kubelet applies fsGroup.
make_volumes() {
  local index
  for index in $(seq "$1"); do
    mkdir -p "/var/lib/volumes/$index"
    cat <<CONFIG
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: volume-$index},
 spec: {capacity: {storage: 120Gi}, accessModes: [ReadWriteOnce], local: {path: /var/lib/volumes/$index},
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}
CONFIG
  done | kubectl create --filename - >/dev/null
}
