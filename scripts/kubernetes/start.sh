#!/usr/bin/env bash
# The first process in the namespaces of kubernetes.sh: start.sh WORK COMMAND...
# When it exits, the kernel kills the cluster and removes its mounts and network.
set -euo pipefail
[ $$ -eq 1 ] || { echo "$0: run scripts/kubernetes.sh instead" >&2; exit 2; }
trap 'exit 130' INT TERM # the first process ignores signals that it does not handle
work=$1
shift
config=$PWD/scripts/kubernetes
address=10.99.0.1
export PATH=$work/bin:$PWD/bin/image:$(go env GOROOT)/bin:/usr/bin:/usr/sbin:$PATH KUBECONFIG=$work/kubeconfig
unset http_proxy https_proxy HTTP_PROXY HTTPS_PROXY

read_only() { mount --bind "$1" "$1" && mount -o remount,bind,ro "$1"; }

# fake_sysctl NAME VALUE shows the kubelet the value that it would otherwise set for the whole machine.
fake_sysctl() { echo "$2" >"$work/${1#*/}" && mount --bind "$work/${1#*/}" "/proc/sys/$1"; }

isolate() {
	mkdir "$work/lib" "$work/log"
	mount -t tmpfs tmpfs /run
	mount --bind "$work/lib" /var/lib
	mount --bind "$work/log" /var/log

	local link hierarchy dir
	for link in "$work"/cgroups/*; do
		mkdir -p "/run/cgroups/${link##*/}"
		mount --bind "$link" "/run/cgroups/${link##*/}"
	done
	umount --lazy /sys
	mount -t sysfs -o ro sysfs /sys
	mount -t tmpfs tmpfs /sys/fs/cgroup
	for hierarchy in $(ls /run/cgroups); do
		mkdir "/sys/fs/cgroup/$hierarchy"
		mount --move "/run/cgroups/$hierarchy" "/sys/fs/cgroup/$hierarchy"
		[[ $hierarchy != *,* ]] || for dir in ${hierarchy//,/ }; do ln -s "$hierarchy" "/sys/fs/cgroup/$dir"; done
	done

	for dir in /proc/sys/*; do
		[ "$dir" = /proc/sys/net ] || read_only "$dir" # the network settings belong to the namespace
	done
	fake_sysctl vm/overcommit_memory 1
	fake_sysctl kernel/panic 10
	fake_sysctl kernel/panic_on_oops 1
	mount --make-rshared /

	hostname machine
	ip link set lo up
	ip link add eth0 type veth peer name eth1
	ip address add $address/24 dev eth0
	ip link set eth0 up
	ip link set eth1 up
	ip route add default dev eth0
	echo 1 >/proc/sys/net/ipv4/ip_forward
}

# spawn COMMAND... runs a daemon.
spawn() { "$@" >"/var/log/$1.log" 2>&1 </dev/null & }

# wait_until COMMAND... retries COMMAND for three minutes.
wait_until() {
	local deadline=$((SECONDS + 180))
	until "$@" >/var/log/wait.log 2>&1; do
		[ $SECONDS -lt $deadline ] || { echo "timed out waiting for $*:" && cat /var/log/wait.log && exit 1; } >&2
		sleep 0.5
	done
}

# import_program NAME FILE creates an image that runs a static executable.
import_program() { tar -chC "$(dirname "$2")" "$1" | docker import --change "ENTRYPOINT [\"/$1\"]" - "$1" >/dev/null; }

start_containerd() {
	mkdir /run/cni
	cp "$config/network.conflist" /run/cni
	spawn containerd --config "$config/containerd.toml"
	wait_until ctr version

	export DOCKER_HOST=unix:///run/docker.sock DOCKER_BUILDKIT=0 PREBUILT=true
	spawn dockerd --containerd /run/containerd/containerd.sock --bridge none --iptables=false --storage-driver overlay2
	wait_until docker info
	"$work/previous/scripts/docker.sh" build >/dev/null
	docker tag quipu registry.example/quipu:previous
	scripts/docker.sh build >/dev/null
	CGO_ENABLED=0 go build -o "$work/shop" ./examples/webservice
	import_program shop "$work/shop"
	echo 'int pause(void); int main(void) { pause(); }' | gcc -static -x c -o "$work/pause" -
	import_program pause "$work/pause"
	import_program coredns "$work/bin/coredns"
	docker tag quipu registry.example/quipu:v1
	docker tag quipu registry.example/quipu:v2
	docker save quipu registry.example/quipu shop pause coredns | ctr --namespace k8s.io images import - >/dev/null
}

start_kubernetes() {
	local token key=$work/server.key cert=$work/server.crt
	token=$(openssl rand -hex 16)
	echo "$token,admin,admin,system:masters" >"$work/tokens.csv"
	openssl req -x509 -newkey rsa:2048 -noenc -keyout "$key" -out "$cert" -subj /CN=kubernetes \
		-addext "subjectAltName=IP:$address,IP:10.96.0.1" 2>/dev/null
	{
		kubectl config set-cluster test --server https://$address:6443 --certificate-authority "$cert"
		kubectl config set-credentials admin --token "$token"
		kubectl config set-context test --cluster test --user admin
		kubectl config use-context test
	} >/dev/null

	spawn etcd --data-dir /var/lib/etcd --unsafe-no-fsync
	spawn kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address $address --cert-dir /var/lib/apiserver \
		--tls-cert-file "$cert" --tls-private-key-file "$key" --token-auth-file "$work/tokens.csv" --authorization-mode RBAC \
		--service-account-key-file "$cert" --service-account-signing-key-file "$key" --service-account-issuer https://kubernetes \
		--service-cluster-ip-range 10.96.0.0/16 --kubelet-preferred-address-types InternalIP
	wait_until kubectl get --raw /readyz
	spawn kube-controller-manager --kubeconfig "$KUBECONFIG" --leader-elect=false --flex-volume-plugin-dir /var/lib/flex \
		--service-account-private-key-file "$key" --root-ca-file "$cert"
	spawn kube-scheduler --kubeconfig "$KUBECONFIG" --leader-elect=false
	spawn kubelet --kubeconfig "$KUBECONFIG" --config "$config/kubelet.yaml" --node-ip $address
	spawn kube-proxy --kubeconfig "$KUBECONFIG" --proxy-mode nftables --cluster-cidr 10.244.0.0/24 --oom-score-adj 0 \
		--conntrack-max-per-core 0 --conntrack-tcp-timeout-established 0 --conntrack-tcp-timeout-close-wait 0
	wait_until kubectl apply --filename "$config/addons.yaml"
}

# create_volumes creates spare volumes, in place of a storage driver.
create_volumes() {
	local n
	for n in $(seq 40); do
		mkdir -p "/var/lib/volumes/$n"
		sed "s/@N@/$n/" "$config/volume.yaml"
	done | kubectl create --filename - >/dev/null
}

isolate
echo "building images" >&2
start_containerd
echo "starting Kubernetes" >&2
start_kubernetes
create_volumes
wait_until kubectl --namespace kube-system rollout status deployment/coredns --timeout 5s
QUIPU_TEST_MACHINE=$address QUIPU_TEST_PREVIOUS_TREE=$work/previous "$@" &
wait $!
