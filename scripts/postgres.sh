#!/usr/bin/env bash
# Runs a private PostgreSQL server for "make up" and the tests, from the installed programs.
# Usage: postgres.sh install | start DIR [1|2] | stop DIR (see service.sh)
#
# DIR/url holds the connection string of its superuser. A second member is a synchronous standby. To rebuild a
# member as the standby, stop it and delete its directory "data". POSTGRES_BIN selects the directory of the programs.
set -euo pipefail
source "$(dirname "$0")/service.sh"
port_names=(client)
display_name=PostgreSQL
stop_signal=INT # SIGTERM would wait for the clients

# find_programs prints the directory of the server's programs. Debian keeps them off the PATH.
find_programs() {
	local initdb
	initdb=$(ls -v ${POSTGRES_BIN:-/usr/lib/postgresql/*/bin}/initdb 2>/dev/null | tail -n 1)
	[ -n "$initdb" ] || initdb=$(command -v initdb) || return
	dirname "$(realpath "$initdb")"
}

install() {
	find_programs && return
	if can_install && install_packages postgresql; then
		find_programs
		return
	fi
	echo "PostgreSQL's server is not installed. Install it with: sudo apt-get install postgresql, or" >&2
	echo "brew install postgresql. If initdb is elsewhere, set POSTGRES_BIN to its directory." >&2
	return 1
}

# PostgreSQL refuses to run as root. The capability lets the user nobody reach DIR, which may be in root's home.
as_server=(env)
if [ "$(id -u)" -eq 0 ]; then
	as_server=(setpriv --reuid nobody --regid nogroup --clear-groups --inh-caps +dac_override --ambient-caps +dac_override)
fi

create_primary() {
	local n hosts=()
	for ((n = 1; n <= members; n++)); do hosts+=("127.0.0.1:$(port $n client)"); done
	(
		umask 077
		od -An -N16 -tx1 /dev/urandom | tr -d ' \n' >"$dir/password"
		IFS=,
		echo "postgres://postgres:$(cat "$dir/password")@${hosts[*]}/postgres?sslmode=disable" >"$dir/url"
	)
	"${as_server[@]}" "$program/initdb" --pgdata "$1" --username postgres --pwfile "$dir/password" \
		--auth scram-sha-256 --locale C --encoding UTF8 ${INITDB_FLAGS:-} >/dev/null
	if [ "$members" -gt 1 ]; then echo "synchronous_standby_names = 'quipu'" >>"$1/postgresql.conf"; fi
}

create_standby() {
	local deadline=$((SECONDS + 60)) url
	url=$(sed 's|:[0-9a-f]*@|@|' "$dir/url") # other users can read a command line
	until PGPASSWORD=$(cat "$dir/password") "${as_server[@]}" "$program/pg_basebackup" --pgdata "$1" \
		--dbname "$url&target_session_attrs=read-write" --write-recovery-conf --checkpoint fast --no-sync 2>>"$2"; do
		[ $SECONDS -lt $deadline ] || { tail -n 5 "$2" >&2 && return 1; }
		sleep 0.2 # the primary is still starting
	done
}

start_member() {
	local data=$dir/$1/data other=$((3 - $1))
	if [ ! -e "$data" ] && [ -e "$dir/$other/data" ]; then
		running "$dir/$other" || start_member $other
		create_standby "$data" "$dir/$1/log"
	elif [ ! -e "$data" ]; then
		create_primary "$data"
	fi
	spawn "$1" "${as_server[@]}" "$program/postgres" -D "$data" -h 127.0.0.1 -p "$(port $1 client)" -k '' \
		-c cluster_name=quipu # the name under which a standby connects
}

healthy() { "$program/pg_isready" --quiet --host 127.0.0.1 --port "$(port $1 client)" --username postgres; }

main "$@"
