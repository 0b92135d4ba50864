#!/bin/sh
# Starts a Kubernetes cluster of one node. Run it only inside the namespaces of an isolated test.
#
# The working directory has ca.pem, and the certificates and keys of `server` and `admin`. The node
# has the first address of the services' range too, so pods reach the API server without kube-proxy.
set -eu
: "${RINGSCRAPE_TEST_ISOLATED:?this script would change the host}"
here=$PWD
node=198.51.100.1
api=203.0.113.1

# The priority of a process counts only within its cgroup, so work at idle priority outside the test
# would take half of the CPU. Not every host lets the test raise its weight.
echo 102400 >/sys/fs/cgroup/cpu/cpu.shares || echo 10000 >/sys/fs/cgroup/cpu.weight || true

hostname node-a
ip link add pods type bridge
ip link set pods address 02:00:00:00:00:01 up
ip address add $node/24 dev pods
ip address add $api/32 dev lo
# The kubelet wants a default route. This one ends at the bridge.
ip route add default dev pods

# The kubelet insists on these settings of the kernel, which would be the host's too.
for setting in vm/overcommit_memory=1 vm/panic_on_oom=0 kernel/panic=10 kernel/panic_on_oops=1 \
    kernel/keys/root_maxkeys=1000000 kernel/keys/root_maxbytes=25000000; do
    file=/run/sysctl-$(basename "${setting%=*}")
    echo "${setting#*=}" >"$file"
    mount --bind "$file" "/proc/sys/${setting%=*}"
done
# It also has fixed paths in /var/lib.
mkdir -p /run/lib/upper /run/lib/work
mount -t overlay overlay -o lowerdir=/var/lib,upperdir=/run/lib/upper,workdir=/run/lib/work /var/lib

export KUBECONFIG="$here/admin"
kubectl config set-cluster test --server=https://$node --certificate-authority="$here/ca.pem"
kubectl config set-credentials test --client-certificate="$here/admin.pem" --client-key="$here/admin.key"
kubectl config set-context test --cluster=test --user=test
kubectl config use-context test

etcd --data-dir /run/etcd --listen-client-urls=http://127.0.0.1:2379 \
    --advertise-client-urls=http://127.0.0.1:2379 >etcd.log 2>&1 &
kube-apiserver --etcd-servers=http://127.0.0.1:2379 --secure-port=443 --advertise-address=$node \
    --client-ca-file=ca.pem --tls-cert-file=server.pem --tls-private-key-file=server.key \
    --authorization-mode=RBAC --service-account-issuer=https://$api \
    --service-account-key-file=server.pem --service-account-signing-key-file=server.key \
    --service-cluster-ip-range=203.0.113.0/24 --kubelet-preferred-address-types=InternalIP \
    --kubelet-client-certificate=admin.pem --kubelet-client-key=admin.key >apiserver.log 2>&1 &

mkdir cni
cat >cni/pods.conflist <<END
{"cniVersion": "1.0.0", "name": "pods", "plugins": [{"type": "bridge", "bridge": "pods",
  "ipam": {"type": "host-local", "subnet": "198.51.100.0/24", "gateway": "$node",
    "routes": [{"dst": "$api/32", "gw": "$node"}], "dataDir": "/run/addresses"}}]}
END
cat >containerd.toml <<END
version = 2
root = "$here/containerd"
[plugins."io.containerd.internal.v1.opt"]
path = "/run/opt"
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "test.example/busybox:1"
disable_apparmor = true
# A test that runs in a container may not be allowed to lower the score.
restrict_oom_score_adj = true
[plugins."io.containerd.grpc.v1.cri".containerd]
snapshotter = "native"
[plugins."io.containerd.grpc.v1.cri".cni]
bin_dir = "/usr/lib/cni"
conf_dir = "$here/cni"
END
containerd --config containerd.toml >containerd.log 2>&1 &

retry() {
    for _ in $(seq 240); do "$@" >/dev/null 2>&1 && return || sleep 0.5; done
    "$@"
}

# An image of busybox alone. It holds the namespaces of each pod, and is the application.
mkdir -p busybox/root/bin
cp /bin/busybox busybox/root/bin/
ln -s busybox busybox/root/bin/sh
retry ctr version
sh "$(dirname "$0")/import.sh" busybox '{"User": "65534", "Cmd": ["/bin/busybox", "sleep", "3600"]}'
ctr --namespace k8s.io images import --snapshotter native "$RINGSCRAPE_TEST_IMAGE"

retry kubectl get --raw /readyz
kube-controller-manager --kubeconfig=admin --leader-elect=false --secure-port=0 \
    --root-ca-file=ca.pem --service-account-private-key-file=server.key >controllers.log 2>&1 &
kube-scheduler --kubeconfig=admin --leader-elect=false --secure-port=0 >scheduler.log 2>&1 &
cat >kubelet.yml <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {x509: {clientCAFile: $here/ca.pem}}
tlsCertFile: $here/server.pem
tlsPrivateKeyFile: $here/server.key
clusterDNS: [$node]
clusterDomain: cluster.local
resolvConf: ""
volumePluginDir: /run/volume-plugins
failSwapOn: false
makeIPTablesUtilChains: false
oomScoreAdj: $(cat /proc/self/oom_score_adj)
# A full disk on the host must neither evict pods nor delete the images.
evictionHard: {memory.available: 1Mi}
imageGCHighThresholdPercent: 100
END
kubelet --config=kubelet.yml --kubeconfig=admin --node-ip=$node --root-dir="$here/kubelet" \
    >kubelet.log 2>&1 &
cat >Corefile <<END
.:53 {
    bind $node
    kubernetes cluster.local {
        kubeconfig $here/admin test
    }
}
END
coredns -conf Corefile >coredns.log 2>&1 &

# Local volumes, because the kubelet gives them to a pod's `fsGroup` as it does with cloud disks.
for number in 0 1 2 3 4; do
    mkdir -p /run/volumes/$number
    kubectl create -f - <<END
apiVersion: v1
kind: PersistentVolume
metadata: {name: volume-$number}
spec:
  capacity: {storage: 10Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /run/volumes/$number}
  nodeAffinity:
    required:
      nodeSelectorTerms:
      - matchExpressions: [{key: kubernetes.io/hostname, operator: In, values: [node-a]}]
END
done
retry kubectl wait --for=condition=Ready --timeout=1s node/node-a
retry kubectl get serviceaccount default
