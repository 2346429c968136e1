#!/usr/bin/env bash
# Implements "make example": runs a Quipu cluster, three replicas of a Go service, a Python service and traffic, until
# Ctrl-C. It also bills a few customers. It adds HAProxy and Prometheus if they are installed, and restarts a service
# that exits. It accepts the variables of "make up", and these:
#
#   EXAMPLE_DATA     directory for data, logs and process IDs (default: data-example)
#   WEB_PORT         port of the shop's HAProxy; its replicas and the Python service use the next four (default: 8100)
#   PROMETHEUS_PORT  (default: 9090)
set -euo pipefail
cd "$(dirname "$0")/.."
dir=${EXAMPLE_DATA:-data-example}
web_port=${WEB_PORT:-8100}
prometheus_addr=127.0.0.1:${PROMETHEUS_PORT:-9090}
quipu=127.0.0.1:${HTTP_PORT:-8080}
shop=127.0.0.1:$web_port
replicas=(127.0.0.1:$((web_port + 1)) 127.0.0.1:$((web_port + 2)) 127.0.0.1:$((web_port + 3)))
reviews=127.0.0.1:$((web_port + 4))
python=(scripts/python.sh examples/flaskservice/requirements.txt -B)
export DATA=$dir/cluster
PATH=$PATH:/usr/sbin # for HAProxy

# start NAME COMMAND... runs a command in the background, with a log and a process ID file.
start() {
	"${@:2}" >>"$dir/$1.log" 2>&1 &
	echo $! >"$dir/$1.pid"
}

in_use() { (: <>"/dev/tcp/${1/://}") 2>/dev/null; }

running() { [ -e "$dir/$1.pid" ] && kill -0 "$(<"$dir/$1.pid")" 2>/dev/null; }

# keep_running NAME COMMAND... starts a command, unless it is running.
keep_running() {
	running "$1" && return
	[ ! -e "$dir/$1.pid" ] || echo "restarting $1, which has exited; see $dir/$1.log"
	start "$@"
}

# stop waits for the services' last exports before it stops Quipu.
stop() {
	trap '' INT TERM HUP
	echo "stopping"
	kill $(jobs -p) 2>/dev/null || true
	wait
	rm -f "$dir"/*.pid
	scripts/down.sh
}

# send_traffic ADDRESS...
send_traffic() {
	while sleep 0.1; do
		for address in "$@"; do
			# Cocoa gets a 404. The five requests do not divide by three, so each replica sees all of them.
			curl --silent --max-time 5 "http://$address/prices/{coffee,cocoa}" >/dev/null || true
			curl --silent --max-time 5 --request POST "http://$address/orders/{coffee,coffee,tea}" >/dev/null || true
		done
	done
}

post_reviews() {
	while sleep 0.2; do
		curl --silent --max-time 5 --request POST "http://$reviews/reviews/{coffee,tea}" >/dev/null || true
	done
}

# bill CUSTOMER TOKENS ALLOWANCE CREDITS takes tokens from a customer's monthly allowance, and then from their prepaid
# credits. The same request records the event for the invoice. See docs/use/quotas.md.
bill() {
	local id ms models=(small small large)
	ms=$(($(date +%s) * 1000))
	printf -v id '%08x-%04x-7000-8000-%04x%04x%04x' $((ms >> 16)) $((ms & 0xffff)) $RANDOM $RANDOM $RANDOM # a UUIDv7
	curl --silent --max-time 5 "http://$quipu/v1/tenants/default/consume" --header "Idempotency-Key: $id" --data @- <<-EOF
		{"amount": $2,
		 "quotas": [{"name": "allowance/$1", "step": "month", "limit": $3, "tier": 1},
		            {"name": "credits/$1", "step": "total", "limit": $4, "tier": 2}],
		 "events": [{"id": "$id", "name": "api_tokens", "subject": "$1", "value": $2,
		             "labels": {"model": "${models[RANDOM % 3]}"}}]}
	EOF
}

# bill_customers makes one call per second for each customer. Ann's allowance lasts about two minutes.
bill_customers() {
	while sleep 1; do
		bill ann $((1 + RANDOM % 800)) 50000 10000000 || true
		bill bob $((1 + RANDOM % 600)) 100000 5000000 || true
		bill eve $((1 + RANDOM % 400)) 1000000 2000000 || true
		bill joe $((1 + RANDOM % 100)) 50000 1000000 || true
	done >/dev/null
}

command -v curl >/dev/null || { echo "the example needs curl" >&2; exit 1; }
if running example; then
	echo "the example is already running in $dir" >&2
	exit 1
fi
if in_use "$quipu"; then
	echo "$quipu is in use; if make up is running, run make down first; after a crash of the example, run make down DATA=$DATA" >&2
	exit 1
fi
for address in "$shop" "${replicas[@]}" "$reviews"; do
	if in_use "$address"; then
		echo "$address is in use; set WEB_PORT to the first of five free ports" >&2
		exit 1
	fi
done
echo "building bin/webservice" >&2
go build -o bin/webservice ./examples/webservice
has_reviews=false
if [ "$(uname)" = Linux ] && "${python[@]}" -c 'import flask'; then
	has_reviews=true
fi
mkdir -p "$dir"
rm -f "$dir"/*.pid
echo $$ >"$dir/example.pid"
trap stop EXIT
trap exit INT TERM HUP
scripts/up.sh >/dev/null

if command -v haproxy >/dev/null; then
	start haproxy env SHOP="$shop" REPLICA_0="${replicas[0]}" REPLICA_1="${replicas[1]}" REPLICA_2="${replicas[2]}" \
		haproxy -db -f examples/haproxy.cfg
	start traffic send_traffic "$shop"
	echo "Shop:        http://$shop/, with three replicas behind HAProxy"
else
	start traffic send_traffic "${replicas[@]}"
	echo "Shop:        ${replicas[*]}, without HAProxy, which is not installed"
fi
if $has_reviews; then
	start reviewers post_reviews
	echo "Reviews:     http://$reviews/metrics, a Flask service under quipu run"
else
	echo "Reviews:     not started, because this service needs Linux, Python and Flask"
fi
start customers bill_customers
echo "Customers:   http://$quipu/#usage?tenant=default and http://$quipu/#quotas?tenant=default"
if in_use "$prometheus_addr"; then
	echo "Prometheus:  not started, because $prometheus_addr is in use; set PROMETHEUS_PORT"
elif command -v prometheus >/dev/null; then
	sed "s/targets: .*/targets: [${replicas[0]}, ${replicas[1]}, ${replicas[2]}]/" examples/prometheus.yml >"$dir/prometheus.yml"
	start prometheus prometheus --config.file "$dir/prometheus.yml" --storage.tsdb.path "$dir/prometheus" \
		--web.listen-address "$prometheus_addr"
	echo "Prometheus:  http://$prometheus_addr/graph?g0.expr=shop_orders_total&g0.tab=0"
else
	echo "Prometheus:  not installed"
fi
echo
echo "Crash a replica, and see it return with its values:"
echo "  curl -s ${replicas[0]}/metrics | grep ^shop_"
echo "  kill -9 \$(cat $dir/replica-0.pid); sleep 3"
echo "  curl -s ${replicas[0]}/metrics | grep ^shop_"
if $has_reviews; then
	echo
	echo "Crash the Python service, with its workers and quipu run:"
	echo "  curl -s $reviews/metrics | grep ^reviews_"
	echo "  kill -9 -\$(cat $dir/reviews.pid); sleep 3"
	echo "  curl -s $reviews/metrics | grep ^reviews_"
fi
echo
echo "The logs are in $dir. Press Ctrl-C to stop; the totals remain."
echo
echo "See the services' requests, errors and latency at:"
echo "  http://$quipu/#services?tenant=default"

while :; do
	for i in "${!replicas[@]}"; do
		keep_running "replica-$i" \
			bin/webservice -server "$quipu" -node "replica-$i" -dir "$dir/replica-$i" -listen "${replicas[i]}"
	done
	if $has_reviews; then
		# setsid puts all its processes in one group, so that one command can kill them.
		keep_running reviews setsid bin/quipu run --server "$quipu" --service reviews --dir "$dir/reviews" -- \
			"${python[@]}" -m gunicorn --chdir examples/flaskservice --bind "$reviews" --workers 2 --preload \
			--no-control-socket app:app
	fi
	for name in haproxy prometheus; do
		if [ -e "$dir/$name.pid" ] && ! running $name; then
			echo "$name has exited; see $dir/$name.log" >&2
			exit 1
		fi
	done
	{ sleep 1; } 2>/dev/null # hides the shell's own message about a killed service
done
