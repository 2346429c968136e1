# Shared implementation of the scripts that run a third-party service locally, such as etcd.sh.
# Each of those scripts sources this file and offers these commands:
#
#   install              download or build the service in the user's cache, and print its path
#   start DIR [MEMBERS]  start members that are not running, wait for them, and print their addresses
#   stop DIR             stop all members and keep their data
#
# DIR/1, DIR/2, ... hold each member's data, PID and log. DIR/ports records the ports, and
# DIR/endpoints the client addresses. Set PORT to choose the first port; the default is free ports.
#
# The sourcing script defines:
#
#   install           the install command
#   start_member N    starts member N with spawn, using $program, $dir, $members and port
#   healthy N         succeeds if member N is serving
#   port_names        an array that names each port of a member, starting with client
#
# It may also define start_timeout (seconds), stop_signal, display_name and the function address.
#
# Those functions can use the helpers below and these variables:
#
#   cache             the directory that holds installed services
#   dir               the absolute path of DIR (not set for the install command)
#   members           the number of members (set by start)
#   program           the path that install printed: an executable or a directory of JARs (set by start)
shopt -s inherit_errexit
source "$(dirname "${BASH_SOURCE[0]}")/packages.sh"
cache=${XDG_CACHE_HOME:-$HOME/.cache}/quipu-test

# staging_dir creates a temporary directory in the cache and prints its path.
staging_dir() {
	mkdir -p "$cache"
	mktemp -d "$cache/staging.XXXXXX"
}

# publish STAGING TARGET atomically renames STAGING/output to TARGET, unless a concurrent
# installation has already created TARGET.
publish() {
	mv -T "$1/output" "$2" 2>/dev/null || [ -d "$2" ]
	rm -rf "$1"
}

# build_go_module NAME VERSION MODULE builds a Go program and prints its path. It uses a temporary
# module, so that the program does not become a dependency of Quipu.
build_go_module() {
	local built=$cache/$1-$2
	if [ ! -d "$built" ]; then
		echo "building $1 $2 into $cache" >&2
		local work
		work=$(staging_dir)
		(
			cd "$work"
			export GOWORK=off GOFLAGS="${GOFLAGS:-} -mod=mod" CGO_ENABLED=0
			go mod init built
			go get "$3@$2"
			go build -o "output/$1" "$3"
		) >"$work/log" 2>&1 || {
			cat "$work/log" >&2
			return 1
		}
		publish "$work" "$built"
	fi
	echo "$built/$1"
}

# free_ports COUNT prints unused ports below the ephemeral range.
free_ports() {
	local -A found=()
	while [ ${#found[@]} -lt "$1" ]; do
		local port=$((10000 + RANDOM % 22768))
		(exec 3<>"/dev/tcp/127.0.0.1/$port") 2>/dev/null || found[$port]=1
	done
	echo "${!found[@]}"
}

# address N prints the IP address of member N.
address() { echo 127.0.0.1; }

# port N NAME prints the port of member N that port_names calls NAME.
port() {
	local i first=$((($1 - 1) * ${#port_names[@]}))
	for i in "${!port_names[@]}"; do
		if [ "${port_names[i]}" = "$2" ]; then echo "${ports[first + i]}"; fi
	done
}

# tcp_request PORT TEXT sends TEXT to a loopback port and prints the response.
tcp_request() { (exec 3<>"/dev/tcp/127.0.0.1/$1" && printf "$2" >&3 && timeout 5 cat <&3) 2>/dev/null; }

# running MEMBER_DIR succeeds if the member is running. It checks the command line because the PID
# may have been reused.
running() { [ -e "$1/pid" ] && ps -ww -o args= -p "$(cat "$1/pid")" 2>/dev/null | grep -qF -- "$1/"; }

# spawn N COMMAND... runs the process of member N in the background.
spawn() {
	local home=$dir/$1
	shift
	nohup "$@" >>"$home/log" 2>&1 </dev/null &
	echo $! >"$home/pid"
	# Wait for exec. Until then the child has this script's command line, and `running` would fail.
	local tries=500
	until running "$home" || ! kill -0 $! 2>/dev/null || [ $((tries--)) -eq 0 ]; do sleep 0.01; done
}

start() {
	local ports_per_member=${#port_names[@]}
	mkdir -p "$1"
	dir=$(cd "$1" && pwd)
	if [ ! -e "$dir/ports" ]; then
		local count=$((ports_per_member * ${2:-1}))
		if [ -n "${PORT:-}" ]; then seq -s ' ' "$PORT" $((PORT + count - 1)); else free_ports $count; fi >"$dir/ports"
	fi
	read -ra ports <"$dir/ports"
	members=$((${#ports[@]} / ports_per_member))
	if [ "${2:-$members}" != $members ]; then
		echo "$1 has $members members, not $2: omit the number, or delete the directory and its data" >&2
		return 2
	fi

	program=$(install)
	local n endpoints=() announced=
	for ((n = 1; n <= members; n++)); do
		mkdir -p "$dir/$n"
		endpoints+=("$(address $n):$(port $n client)")
		running "$dir/$n" && continue
		[ -n "$announced" ] || echo "starting ${display_name:-$(basename "$0" .sh)}" >&2
		announced=yes
		start_member $n
	done

	for ((n = 1; n <= members; n++)); do
		local deadline=$((SECONDS + ${start_timeout:-60}))
		until healthy $n; do
			if ! running "$dir/$n" || [ $SECONDS -gt $deadline ]; then
				echo "member $n did not become healthy; last lines of $dir/$n/log:" >&2
				tail -n 20 "$dir/$n/log" >&2
				return 1
			fi
			sleep 0.1
		done
	done
	(IFS=, && echo "${endpoints[*]}") | tee "$dir/endpoints"
}

# stop DIR sends stop_signal or SIGTERM to all members, and SIGKILL to any that still runs after 10 seconds.
stop() {
	local home
	[ -d "$1" ] || return 0
	dir=$(cd "$1" && pwd)
	for home in "$dir"/[0-9]*; do
		running "$home" && kill -"${stop_signal:-TERM}" "$(cat "$home/pid")"
	done
	for home in "$dir"/[0-9]*; do
		local tries=100
		while running "$home"; do
			[ $((tries--)) -gt 0 ] || kill -9 "$(cat "$home/pid")"
			sleep 0.1
		done
		rm -f "$home/pid"
	done
}

main() {
	case "${1:-} $#" in
	"install 1") install ;;
	"start 2" | "start 3") start "${@:2}" ;;
	"stop 2") stop "$2" ;;
	*)
		echo "usage: $0 install | start DIR [MEMBERS] | stop DIR" >&2
		exit 2
		;;
	esac
}
