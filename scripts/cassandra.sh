#!/usr/bin/env bash
# Runs Apache Cassandra on this machine, for make up and the tests: cassandra.sh install | start DIR
# [MEMBERS] | stop DIR. It comes from Maven Central, and needs Java 17 and Maven; a member takes 1 GB
# of memory. There may be one or three. PORT is the first port (else free ones). SYNC says when a
# write counts as written: periodic (Cassandra's default: up to 10 s before it is on the disk),
# batch or group (when it is there); without it that stays as it was. PAXOS is the variant by which
# conditional writes are decided, v1 (Cassandra's default) or v2. KEYSTORE is a file with a key and its
# certificate (PEM): with it clients need TLS, a user and a password, at first cassandra and cassandra,
# and rights; and three members may need some seconds more to form their ring when start has returned.
set -euo pipefail
source "$(dirname "$0")/members.sh"
cd "$(dirname "$0")/.."
ports_each=2 # for clients, for other members
what="Cassandra, which takes a minute or more"
patience=600 # three on a loaded machine take minutes
tokens=(-9223372036854775808 -3074457345618258603 3074457345618258602) # the members' places in the ring

# address: drivers tell servers apart by their addresses alone.
address() { echo "127.0.0.$1"; }

install() {
	local version jars
	version=$(sed -n '/cassandra-all/,/version/s/.*<version>\(.*\)<.*/\1/p' deploy/cassandra/pom.xml)
	jars=$cache/cassandra-$version
	if [ ! -d "$jars" ]; then
		need java openjdk-17-jre-headless
		need mvn maven
		echo "getting Cassandra $version into $cache" >&2
		local work
		work=$(place)
		mvn -q -B -f deploy/cassandra/pom.xml dependency:copy-dependencies -DincludeScope=runtime -DoutputDirectory="$work/made" >&2
		put "$work" "$jars"
	fi
	echo "$jars"
}

member() {
	local home=$dir/$1 n seeds=() sync before access
	case $members in
	1 | 3) ;;
	*) echo "Cassandra: one member or three, not $members" >&2 && return 2 ;;
	esac
	before=$(sed -n 's/^commitlog_sync: //p' "$home/cassandra.yaml" 2>/dev/null || true)
	case ${SYNC:-${before:-periodic}} in
	periodic) sync='commitlog_sync: periodic\ncommitlog_sync_period: 10000ms' ;;
	batch) sync='commitlog_sync: batch' ;;
	group) sync='commitlog_sync: group\ncommitlog_sync_group_window: 1ms' ;;
	*) echo "SYNC=$SYNC: it is periodic, batch or group" >&2 && return 2 ;;
	esac
	access='authenticator: AllowAllAuthenticator\nauthorizer: AllowAllAuthorizer'
	if [ -n "${KEYSTORE:-}" ]; then
		access='authenticator: PasswordAuthenticator\nauthorizer: CassandraAuthorizer\nroles_validity: 0ms\npermissions_validity: 0ms\ncredentials_validity: 0ms'
		access+="\nclient_encryption_options: {enabled: true, optional: false, keystore: '$KEYSTORE', ssl_context_factory: {class_name: org.apache.cassandra.security.PEMBasedSslContextFactory}}"
	fi
	case ${PAXOS:-v1} in
	v1 | v2) ;;
	*) echo "PAXOS=$PAXOS: it is v1 or v2" >&2 && return 2 ;;
	esac
	for ((n = 1; n <= members; n++)); do seeds+=("$(address $n):${ports[n * 2 - 1]}"); done
	sed -e "s|@TOKEN@|${tokens[$1 - 1]}|; s|@SEEDS@|$(IFS=, && echo "${seeds[*]}")|; s|@DIR@|$home|; s|@ADDRESS@|$(address $1)|; s|@SYNC@|$sync|; s|@PAXOS@|${PAXOS:-v1}|; s|@ACCESS@|$access|" \
		-e "s|@PORT@|${ports[$1 * 2 - 2]}|; s|@STORAGE_PORT@|${ports[$1 * 2 - 1]}|" deploy/cassandra/cassandra.yaml >"$home/cassandra.yaml"
	[ ! -e "$home/log" ] || mv "$home/log" "$home/log.before" # healthy reads the new one
	run "$1" java @deploy/cassandra/jvm.options -javaagent:"$(echo "$program"/jamm-*.jar)" -Dlogback.configurationFile="$PWD/deploy/cassandra/logback.xml" \
		-Dcassandra.config="file://$home/cassandra.yaml" -Dcassandra.storagedir="$home" -Dcassandra.logdir="$home" \
		-cp "$program/*" org.apache.cassandra.service.CassandraDaemon
}

# connect opens descriptor 3 to where member N serves clients.
connect() { exec 3<>"/dev/tcp/$(address $1)/${ports[$1 * 2 - 2]}"; }

# request sends a frame of the native protocol, version 4, and prints the text in the answer's
# body: request OPCODE BODY, both as printf takes them, the body below 256 bytes. The jars bring no cqlsh.
request() {
	local length
	printf -v length '\\x%02x' "$(printf "$2" | wc -c)"
	printf "\x04\x00\x00\x00$1\x00\x00\x00$length$2" >&3 # version, flags, stream, opcode, length, body
	length=$(timeout 5 head -c 9 <&3 | od -An -j5 -tx1 | tr -d ' ') || return
	timeout 5 head -c $((16#$length)) <&3 | tr -cd '[:print:]'
}

# ring prints a text with the tokens of those others that member N has in its ring.
ring() (
	local startup='\x01' query='\x07'
	connect "$1" &&
		request $startup '\x00\x01\x00\x0bCQL_VERSION\x00\x053.0.0' &&
		request $query '\x00\x00\x00\x1fSELECT tokens FROM system.peers\x00\x01\x00' # at consistency ONE
)

# healthy says whether clients can connect, and the member sees the others and has them in its ring.
# It sees a new one seconds earlier, and until then neither lists it nor gives it replicas.
healthy() {
	(connect "$1") 2>/dev/null || return 1
	local n
	for ((n = 1; n <= members; n++)); do
		[ "$n" != "$1" ] || continue
		grep -E ":${ports[n * 2 - 1]} is now (UP|DOWN)" "$dir/$1/log" | tail -n 1 | grep -q 'UP$' || return 1
		[ -z "${KEYSTORE:-}" ] || continue # it tells only who has the password
		[[ $(ring "$1" 2>/dev/null) == *"${tokens[n - 1]}"* ]] || return 1
	done
}

main "$@"
