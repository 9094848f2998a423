#!/bin/bash
# node.sh PROGRAMS PID-FILE ARCHIVE COMMAND...: runs COMMAND, as root, on a Kubernetes node of its own, and ends with it.
# PROGRAMS is the folder that node.py fills. ARCHIVE has images from `docker save`; nothing is pulled.
# The node has its own network, without a route out, and its own mounts, processes and cgroups.
#   network   the node is 10.244.0.1, pods get new addresses in 10.244.0.0/22, and Services are in 10.96.0.0/16
#   volumes   32 local ones of the default class, each good for one claim
#   logs      in $KUBE_NODE_STATE/log while it runs
set -euo pipefail
cache=$1 pid_file=$2 archive=$3
say() { echo "node.sh: $*" >&2; }

if [[ -z ${KUBE_NODE_INSIDE:-} ]]; then
  state=$(mktemp -d -t lictor-node-XXXXXX) groups=() child=
  clean() {
    [[ -z $child ]] || { kill "$child" 2>/dev/null && wait "$child"; } || true
    for group in "${groups[@]}"; do
      for _ in {1..60}; do find "$group" -depth -type d -exec rmdir {} + 2>/dev/null && break; sleep 0.5; done
      [[ ! -e $group ]] || say "could not remove $group"
    done
    rm -rf --one-file-system "$state"
  }
  trap clean EXIT; trap 'exit 143' TERM INT
  # One new group of default weight below each of the caller's groups, so that the caller's limits still apply.
  while IFS=: read -r _ name path; do
    top=/sys/fs/cgroup/${name#name=}; [[ -n $name ]] || top=/sys/fs/cgroup/unified
    [[ -d $top ]] || continue
    group=$top${path%/}/lictor-node-$$; mkdir "$group"; groups+=("$group")
    if [[ $name == cpuset ]]; then for f in cpus mems; do cat "$group/../cpuset.$f" >"$group/cpuset.$f"; done; fi
  done </proc/self/cgroup
  (for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done
    KUBE_NODE_INSIDE=1 KUBE_NODE_STATE=$state exec timeout --foreground -s KILL 14400 \
      sh -c 'echo $$ >"$0" && exec "$@"' "$pid_file" \
      unshare --net --mount --uts --ipc --cgroup --pid --fork --mount-proc --kill-child bash "$0" "$@") <&0 &
  child=$!
  # unshare ignores SIGTERM; timeout answers SIGALRM with SIGKILL, which takes the whole pid namespace along
  trap 'kill -ALRM "$child"; wait "$child" || true; exit 143' TERM INT
  code=0; wait "$child" || code=$?; child=; exit "$code"
fi

shift 3
unset KUBE_NODE_INSIDE {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
s=$KUBE_NODE_STATE node=10.244.0.1 from=$PWD
export PATH=$cache/conda/bin:$cache/debian/usr/bin:$cache/debian/usr/sbin:$PATH
export KUBECONFIG=$s/kubeconfig KUBECACHEDIR=$s/kubectl HELM_CACHE_HOME=$s/helm CONTAINERD_NAMESPACE=k8s.io
mkdir -p "$s"/{log,lib,varlog,cni,sys}; cd "$s"
start() { "$@" </dev/null >"$s/log/$1" 2>&1 & }
await() {
  local end=$((SECONDS + 300))
  until timeout 20 "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { tail -n 8 "$s"/log/* >&2; say "gave up on: $*"; exit 1; }; sleep 1
  done
}

# The node sees only its own cgroups, folders and kernel settings.
mount -t tmpfs none /run; mount --bind lib /var/lib; mount --bind varlog /var/log
umount -R /sys/fs/cgroup; mount -t sysfs -o ro none /sys; mount -t tmpfs none /sys/fs/cgroup
while IFS=: read -r _ name _; do
  top=/sys/fs/cgroup/${name#name=}; [[ -n $name ]] || top=/sys/fs/cgroup/unified; mkdir "$top"
  if [[ -z $name ]]; then mount -t cgroup2 none "$top"; else mount -t cgroup -o "${name/name=/none,name=}" cgroup "$top"; fi
done </proc/self/cgroup
for part in kernel vm fs; do mount --bind -o ro "/proc/sys/$part" "/proc/sys/$part"; done
for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
  kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
  file=${pair%=*}; echo "${pair#*=}" >"sys/${file##*/}"; mount --bind "sys/${file##*/}" "/proc/sys/$file"
done
mount --make-rshared / # the namespace began private, so nothing travels back out
hostname node; ip link set lo up; ip link add cni0 address 02:00:00:00:00:01 type bridge
ip address add $node/22 dev cni0; ip link set cni0 up; ip route add 10.96.0.0/16 dev cni0
echo 1 >/proc/sys/net/ipv4/ip_forward

# One certificate and one token serve every component. Pods get real RBAC.
openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout key.pem -out ca.pem -subj /CN=node -addext \
  "subjectAltName=IP:$node,IP:10.96.0.1,DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc" 2>/dev/null
token=$(openssl rand -hex 16); echo "$token,admin,admin,system:masters" >tokens.csv
cat >kubeconfig <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 clusters: [{name: c, cluster: {server: "https://$node:6443", certificate-authority: $s/ca.pem}}],
 users: [{name: u, user: {token: "$token"}}]}
END
cat >cni/10.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.0.0/22"}},
 {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "local/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$cache/debian/usr/lib/cni", conf_dir = "$s/cni"}
END
cat >kubelet.yaml <<END
---
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, cgroupDriver: cgroupfs, failSwapOn: false,
 protectKernelDefaults: true, oomScoreAdj: 0, resolvConf: "", clusterDNS: [10.96.0.10], clusterDomain: cluster.local,
 containerRuntimeEndpoint: "unix:///run/containerd/containerd.sock", volumePluginDir: $s/plugins,
 authentication: {x509: {clientCAFile: $s/ca.pem}}, authorization: {mode: AlwaysAllow},
 evictionHard: {memory.available: 100Mi}, imageGCHighThresholdPercent: 100, imageGCLowThresholdPercent: 99}
END
start containerd --config containerd.toml
start etcd --data-dir etcd --logger zap --log-level warn
start kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $node --allow-privileged \
  --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file ca.pem --tls-private-key-file key.pem \
  --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer https://kubernetes.default.svc \
  --service-account-key-file key.pem --service-account-signing-key-file key.pem \
  --kubelet-client-certificate ca.pem --kubelet-client-key key.pem --kubelet-preferred-address-types InternalIP

image() { # NAME COMMAND-AS-JSON: the folder root, as an archive like that of docker save
  tar -C root -cf layer.tar .
  printf '{"architecture":"%s","os":"linux","config":{"Cmd":%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
    "$arch" "$2" "$(sha256sum layer.tar | cut -c-64)" >config.json
  echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"local/$1:1\"],\"Layers\":[\"layer.tar\"]}]" >manifest.json
  tar -c manifest.json config.json layer.tar | ctr images import - >/dev/null
}
await ctr version; arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
mkdir -p root/bin; mkdir -m 1777 root/tmp; cp "$(find "$cache/debian" -type f -path '*/bin/busybox')" root/bin/
for name in $(root/bin/busybox --list); do [[ -e root/bin/$name ]] || ln -s busybox "root/bin/$name"; done
image pause '["/bin/sleep","2147483647"]'; image busybox '["/bin/sh"]'
cp "$cache/conda/bin/coredns" root/bin/
image coredns '["/bin/coredns","-conf","/etc/coredns/Corefile"]'
ctr images import "$archive" >/dev/null

await kubectl get --raw /readyz
start kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
  --root-ca-file ca.pem --service-account-private-key-file key.pem --flex-volume-plugin-dir "$s/plugins"
start kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
start kubelet --kubeconfig kubeconfig --config kubelet.yaml --node-ip $node
start kube-proxy --kubeconfig kubeconfig --cluster-cidr 10.244.0.0/22 --oom-score-adj 0 --conntrack-max-per-core 0
{
  cat <<END
{apiVersion: storage.k8s.io/v1, kind: StorageClass, provisioner: kubernetes.io/no-provisioner,
 metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}}
---
{apiVersion: rbac.authorization.k8s.io/v1, kind: ClusterRoleBinding, metadata: {name: coredns},
 roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: view},
 subjects: [{kind: ServiceAccount, name: default, namespace: kube-system}]}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: coredns, namespace: kube-system}, data: {Corefile:
 ".:53 {\n errors\n ready\n kubernetes cluster.local in-addr.arpa {\n  pods insecure\n  ttl 30\n }\n cache 30\n reload\n}\n"}}
---
{apiVersion: v1, kind: Service, metadata: {name: kube-dns, namespace: kube-system}, spec: {clusterIP: 10.96.0.10,
 selector: {app: dns}, ports: [{name: udp, port: 53, protocol: UDP}, {name: tcp, port: 53}]}}
---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: coredns, namespace: kube-system}, spec: {
 selector: {matchLabels: {app: dns}}, template: {metadata: {labels: {app: dns}}, spec: {dnsPolicy: Default,
 volumes: [{name: c, configMap: {name: coredns}}], containers: [{name: dns, image: "local/coredns:1",
 volumeMounts: [{name: c, mountPath: /etc/coredns}], readinessProbe: {httpGet: {path: /ready, port: 8181}}}]}}}}
END
  for n in {1..32}; do
    mkdir -p "volumes/$n"
    cat <<END
---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: local-$n}, spec: {storageClassName: local,
 capacity: {storage: 10Gi}, accessModes: [ReadWriteOnce], local: {path: $s/volumes/$n}, nodeAffinity: {required:
 {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}}}
END
  done
} | kubectl create -f - >/dev/null
await kubectl -n kube-system wait --for=condition=Available deployment/coredns --timeout=15s
await "$s/root/bin/nslookup" -type=a kubernetes.default.svc.cluster.local 10.96.0.10
say "ready after $SECONDS s"
cd "$from"
"$@"
