#!/bin/bash
# nodes.sh COMMAND...: runs COMMAND, as root, beside a Kubernetes cluster of its own, which ends with COMMAND. node.py sets:
#   KUBE_NODES           the number of nodes, which are named node1, node2 and so on
#   KUBE_NODE_PROGRAMS   the folder with the programs of Kubernetes
#   KUBE_NODE_IMAGES     an archive from `docker save`; nothing is pulled
# Each node has its own kubelet, containerd, kube-proxy, network, mounts, processes and cgroups. Nothing has a route out.
# COMMAND runs on the control plane's host, which is no node.
#   network   node N is 10.200.0.1N with the pods 10.244.N.0/24, routed without NAT; Services are in 10.96.0.0/16
#             the control plane is 10.200.0.1; it reaches Services through node1, and is the nodes' router to 192.168.0.0/16
#   volumes   32 of the default class, each good for one claim; they follow a pod to any node, as a cloud's disks do
#   logs      in $KUBE_NODE_STATE/log; another shell gets in with `$KUBE_NODE_STATE/enter COMMAND...`
# COMMAND also has the program `node`:
#   node off N, node on N     cuts the node's power, and boots it again with its disk and an empty /run
#   node run N COMMAND...     runs a command on the node, such as `ctr images import`
set -euo pipefail
self=$(readlink -f "$0")
cache=$KUBE_NODE_PROGRAMS count=$KUBE_NODES s=${KUBE_NODE_STATE:-} api=10.200.0.1 lifetime=14400
say() { echo "nodes.sh: $*" >&2; }
start() { local log=$1; shift; "$@" </dev/null >>"$s/log/$log" 2>&1 & }
await() {
  local end=$((SECONDS + 400))
  until timeout 20 "$@" >/dev/null 2>&1; do
    ((SECONDS < end)) || { tail -n 8 "$s"/log/* >&2; say "gave up on: $*"; exit 1; }; sleep 1
  done
}
hierarchies() { # prints the folder and the path of each of this process's cgroups
  local name path top
  while IFS=: read -r _ name path; do
    top=/sys/fs/cgroup/${name#name=}; [[ -n $name ]] || top=/sys/fs/cgroup/unified
    echo "$top ${path%/}"
  done </proc/self/cgroup
}
make_groups() { # NAME: one group of default weight below each of the caller's, so that the caller's limits still apply
  local top path f; groups=()
  while read -r top path; do
    [[ -d $top ]] || continue
    mkdir -p "$top$path/$1"; groups+=("$top$path/$1")
    if [[ $top == */cpuset ]]; then for f in cpus mems; do cat "$top$path/cpuset.$f" >"$top$path/$1/cpuset.$f"; done; fi
  done < <(hierarchies)
}
join_groups() { local group; for group in "${groups[@]}"; do echo "$BASHPID" >"$group/cgroup.procs"; done; }
own_sys() { # /sys then shows only this namespace's network and cgroups
  local name top
  umount -R /sys/fs/cgroup; mount -t sysfs -o ro none /sys; mount -t tmpfs none /sys/fs/cgroup
  while IFS=: read -r _ name _; do
    top=/sys/fs/cgroup/${name#name=}; [[ -n $name ]] || top=/sys/fs/cgroup/unified; mkdir "$top"
    if [[ -z $name ]]; then mount -t cgroup2 none "$top"; else mount -t cgroup -o "${name/name=/none,name=}" cgroup "$top"; fi
  done </proc/self/cgroup
}

outside() {
  s=$(mktemp -d -t lictor-nodes-XXXXXX) groups=() child=
  clean() {
    [[ -z $child ]] || { kill -ALRM "$child" 2>/dev/null && wait "$child"; } || true
    for group in "${groups[@]}"; do
      for _ in {1..120}; do find "$group" -depth -type d -exec rmdir {} + 2>/dev/null && break; sleep 0.5; done
      [[ ! -e $group ]] || say "could not remove $group"
    done
    rm -rf --one-file-system "$s"
  }
  trap clean EXIT; trap 'exit 143' TERM INT
  make_groups "lictor-nodes-$$"
  # unshare ignores SIGTERM; timeout answers SIGALRM with SIGKILL, which takes the whole pid namespace along
  (join_groups; KUBE_NODE_ROLE=control KUBE_NODE_STATE=$s exec timeout --foreground -s KILL $lifetime \
    unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child bash "$self" "$@") <&0 &
  child=$!; code=0; wait "$child" || code=$?; child=; exit "$code"
}

node_command() { # on the control plane's host
  local verb=$1 n=$2 pid; shift 2
  pid=$(cat "$s/node$n/pid" 2>/dev/null) || true
  case $verb in
    on)
      [[ -z $pid ]] || { say "node$n is on"; exit 1; }
      # the kubelet would wait a minute for each cgroup of a container from before the power cut
      for _ in {1..20}; do find /sys/fs/cgroup/*/"node$n" -depth -type d -exec rmdir {} + 2>/dev/null && break
        [[ -e /sys/fs/cgroup/memory/node$n ]] || break; sleep 0.5; done
      make_groups "node$n"; ip link del "lan$n" 2>/dev/null || true
      (join_groups; KUBE_NODE_ROLE=node exec setsid unshare --net --mount --uts --ipc --cgroup --pid --fork --kill-child \
        bash "$self" "$n") </dev/null >>"$s/log/node$n" 2>&1 &
      await test -s "$s/node$n/pid"
      ip link add "lan$n" type veth peer name eth0 address "02:00:00:00:01:0$n" netns "$(cat "$s/node$n/pid")"
      ip link set "lan$n" master lan up ;;
    off) ip link set "lan$n" down; rm "$s/node$n/pid"; kill -KILL "$pid" ;; # the cable first, so that nobody gets a reset
    run) exec nsenter -t "$pid" -n -m -u -i -p -C --wdns="$PWD" "$@" ;;
    *) say "usage: node on|off|run N"; exit 2 ;;
  esac
}

node() { # process 1 of a node
  local n=$1 other pid pair file part archive; cd "$s/node$n"
  read -r pid _ </proc/self/stat; mount -t proc proc /proc; echo "$pid" >pid
  mount -t tmpfs none /run; mount --bind lib /var/lib; mount --bind varlog /var/log; own_sys
  for part in kernel vm fs; do mount --bind -o ro "/proc/sys/$part" "/proc/sys/$part"; done
  for pair in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do # the kubelet reads these stand-ins
    file=${pair%=*}; echo "${pair#*=}" >"sys/${file##*/}"; mount --bind "sys/${file##*/}" "/proc/sys/$file"
  done
  mount --make-rshared / # the namespace began private, so nothing travels back out
  hostname "node$n"; ip link set lo up; await ip link show eth0
  ip address add "10.200.0.1$n/24" dev eth0; ip link set eth0 up; ip route add 10.96.0.0/16 dev eth0
  ip link add cni0 address "02:00:00:00:00:0$n" type bridge; ip address add "10.244.$n.1/24" dev cni0; ip link set cni0 up
  for other in $(seq "$count"); do ((other == n)) || ip route add "10.244.$other.0/24" via "10.200.0.1$other"; done
  ip route add 192.168.0.0/16 via $api; echo 1 >/proc/sys/net/ipv4/ip_forward
  echo 1 >/proc/sys/net/bridge/bridge-nf-call-iptables # so that rules also see the packets between two pods of this node
  cat >cni/10.conflist <<END
{"cniVersion": "0.4.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "hairpinMode": true, "ipam": {"type": "host-local", "subnet": "10.244.$n.0/24"}},
 {"type": "portmap", "capabilities": {"portMappings": true}}]}
END
  cat >containerd.toml <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "local/pause:1"
restrict_oom_score_adj = true
disable_apparmor = true
cni = {bin_dir = "$cache/debian/usr/lib/cni", conf_dir = "$PWD/cni"}
END
  start "node$n-containerd" containerd --config containerd.toml; await ctr version
  if [[ ! -e imported ]]; then
    for archive in "$s"/images/*.tar; do ctr images import "$archive" >/dev/null; done; touch imported
  fi
  await kubectl get --raw /readyz
  start "node$n-kubelet" kubelet --kubeconfig "$KUBECONFIG" --config "$s/kubelet.yaml" --node-ip "10.200.0.1$n" \
    --node-labels "topology.kubernetes.io/zone=zone$n"
  await kubectl get node "node$n"
  start "node$n-proxy" kube-proxy --kubeconfig "$KUBECONFIG" --cluster-cidr 10.244.0.0/16 --oom-score-adj 0 --conntrack-max-per-core 0
  sleep $lifetime & wait $! # bash reaps the orphans meanwhile
}

control() {
  local from=$PWD pid n name arch token code
  read -r pid _ </proc/self/stat; mount -t proc proc /proc; mount -t tmpfs none /run; own_sys
  unset KUBE_NODE_ROLE {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY
  export PATH=$s/bin:$cache/conda/bin:$cache/debian/usr/bin:$cache/debian/usr/sbin:$PATH
  export KUBECONFIG=$s/kubeconfig KUBECACHEDIR=$s/kubectl HELM_CACHE_HOME=$s/helm CONTAINERD_NAMESPACE=k8s.io
  mkdir -p "$s"/{log,bin,images,lib}; cd "$s"; mount --bind lib /var/lib
  cp "$self" nodes.sh; self=$s/nodes.sh # an edit of the checkout must not reach a running cluster
  printf '#!/bin/bash\nKUBE_NODE_ROLE=command exec bash %q "$@"\n' "$self" >bin/node
  { echo '#!/bin/bash'; echo 'unset {http,https,all}_proxy {HTTP,HTTPS,ALL}_PROXY'
    for name in PATH KUBECONFIG KUBECACHEDIR HELM_CACHE_HOME CONTAINERD_NAMESPACE ${!KUBE_NODE*}; do printf 'export %s=%q\n' "$name" "${!name}"; done
    # `node on` finds the nodes' cgroups below its own, so the new shell joins those of this process
    echo "while IFS=: read -r _ name path; do echo \$\$ >/sys/fs/cgroup/\${name:+\${name#name=}}\$([[ -n \$name ]] || echo unified)\$path/cgroup.procs; done </proc/$pid/cgroup"
    echo "exec nsenter -t $pid -n -m -u -i -p -C --wdns=\"\$PWD\" \"\$@\""; } >enter
  chmod 700 bin/node enter
  hostname control; ip link set lo up; ip link add lan address 02:00:00:00:01:00 type bridge
  ip address add $api/24 dev lan; ip link set lan up; ip route add 10.96.0.0/16 via 10.200.0.11
  for n in $(seq "$count"); do ip route add "10.244.$n.0/24" via "10.200.0.1$n"; done
  echo 1 >/proc/sys/net/ipv4/ip_forward

  # One certificate and one token serve every component. Pods get real RBAC.
  openssl req -x509 -newkey rsa:2048 -nodes -days 2 -keyout key.pem -out ca.pem -subj /CN=nodes -addext \
    "subjectAltName=IP:$api,IP:10.96.0.1,DNS:kubernetes,DNS:kubernetes.default,DNS:kubernetes.default.svc" 2>/dev/null
  token=$(openssl rand -hex 16); echo "$token,admin,admin,system:masters" >tokens.csv
  (umask 077; cat >kubeconfig) <<END
{apiVersion: v1, kind: Config, current-context: c, contexts: [{name: c, context: {cluster: c, user: u}}],
 clusters: [{name: c, cluster: {server: "https://$api:6443", certificate-authority: $s/ca.pem}}],
 users: [{name: u, user: {token: "$token"}}]}
END
  cat >kubelet.yaml <<END
---
{apiVersion: kubelet.config.k8s.io/v1beta1, kind: KubeletConfiguration, cgroupDriver: cgroupfs, failSwapOn: false,
 protectKernelDefaults: true, oomScoreAdj: 0, resolvConf: "", clusterDNS: [10.96.0.10], clusterDomain: cluster.local,
 containerRuntimeEndpoint: "unix:///run/containerd/containerd.sock", volumePluginDir: /var/lib/kubelet-plugins,
 authentication: {x509: {clientCAFile: $s/ca.pem}}, authorization: {mode: AlwaysAllow},
 evictionHard: {memory.available: 100Mi}, imageGCHighThresholdPercent: 100, imageGCLowThresholdPercent: 99}
END
  start etcd etcd --data-dir etcd --logger zap --log-level warn --unsafe-no-fsync
  start apiserver kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $api --allow-privileged \
    --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file ca.pem --tls-private-key-file key.pem \
    --token-auth-file tokens.csv --authorization-mode RBAC --service-account-issuer https://kubernetes.default.svc \
    --service-account-key-file key.pem --service-account-signing-key-file key.pem \
    --kubelet-client-certificate ca.pem --kubelet-client-key key.pem --kubelet-preferred-address-types InternalIP

  image() { # NAME COMMAND-AS-JSON: the folder root, as an archive like that of docker save
    tar --one-file-system -C root -cf layer.tar .
    printf '{"architecture":"%s","os":"linux","config":{"Cmd":%s},"rootfs":{"type":"layers","diff_ids":["sha256:%s"]}}' \
      "$arch" "$2" "$(sha256sum layer.tar | cut -c-64)" >config.json
    echo "[{\"Config\":\"config.json\",\"RepoTags\":[\"local/$1:1\"],\"Layers\":[\"layer.tar\"]}]" >manifest.json
    tar --one-file-system -cf "images/$1.tar" manifest.json config.json layer.tar
  }
  arch=$(uname -m | sed 's/x86_64/amd64/; s/aarch64/arm64/')
  mkdir -p root/bin; mkdir -m 1777 root/tmp; cp "$(find "$cache/debian" -type f -path '*/bin/busybox')" root/bin/
  for name in $(root/bin/busybox --list); do [[ -e root/bin/$name ]] || ln -s busybox "root/bin/$name"; done
  image pause '["/bin/sleep","2147483647"]'; image busybox '["/bin/sh"]'
  cp "$cache/conda/bin/coredns" root/bin/; image coredns '["/bin/coredns","-conf","/etc/coredns/Corefile"]'
  ln -s "$KUBE_NODE_IMAGES" images/own.tar
  for n in $(seq "$count"); do mkdir -p "node$n"/{lib,varlog,cni,sys}; bin/node on "$n"; done

  await kubectl get --raw /readyz
  start controller-manager kube-controller-manager --kubeconfig kubeconfig --leader-elect=false --secure-port 0 \
    --root-ca-file ca.pem --service-account-private-key-file key.pem --flex-volume-plugin-dir "$s/plugins"
  start scheduler kube-scheduler --kubeconfig kubeconfig --leader-elect=false --secure-port 0
  for n in $(seq "$count"); do await kubectl wait --for=condition=Ready "node/node$n" --timeout=15s; done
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
 internalTrafficPolicy: Local, selector: {app: dns}, ports: [{name: udp, port: 53, protocol: UDP}, {name: tcp, port: 53}]}}
---
{apiVersion: apps/v1, kind: DaemonSet, metadata: {name: coredns, namespace: kube-system}, spec: {
 selector: {matchLabels: {app: dns}}, template: {metadata: {labels: {app: dns}}, spec: {dnsPolicy: Default,
 volumes: [{name: c, configMap: {name: coredns}}], containers: [{name: dns, image: "local/coredns:1",
 volumeMounts: [{name: c, mountPath: /etc/coredns}], readinessProbe: {httpGet: {path: /ready, port: 8181}, periodSeconds: 2}}]}}}}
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
  await kubectl -n kube-system wait "--for=jsonpath={.status.numberReady}=$count" daemonset/coredns --timeout=15s
  await "$s/root/bin/nslookup" -type=a kubernetes.default.svc.cluster.local 10.96.0.10
  say "ready after $SECONDS s"
  cd "$from"; code=0; "$@" || code=$?; exit "$code"
}

case ${KUBE_NODE_ROLE:-} in
  control) control "$@" ;;
  node) node "$@" ;;
  command) node_command "$@" ;;
  *) outside "$@" ;;
esac
