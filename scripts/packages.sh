# Functions for installing Debian packages. Source this file; do not run it.

# Debian installs HAProxy and NGINX in /usr/sbin, which is not on an ordinary user's PATH.
PATH=$PATH:/usr/sbin

# can_install succeeds if this user can install packages.
can_install() { [ "$(id -u)" -eq 0 ] && command -v apt-get >/dev/null; }

# install_packages PACKAGE... installs packages, or fails and names them if this user cannot.
install_packages() {
	if ! can_install; then
		echo "$0: missing packages: $*. Install them, or run as root on Debian." >&2
		return 1
	fi
	echo "installing $*" >&2
	apt-get update -qq >&2 || return
	# RUNLEVEL=1 keeps SysV init scripts from starting the packaged services.
	RUNLEVEL=1 DEBIAN_FRONTEND=noninteractive apt-get install -y -qq --no-install-recommends "$@" >/dev/null || return
	# systemd starts them regardless. Quipu and its tests run their own instances.
	local package
	for package in "$@"; do
		case $package in
		haproxy | nginx | pgbouncer | postgresql | prometheus | redis-server) service "$package" stop >/dev/null 2>&1 || true ;;
		esac
	done
}

# require COMMAND PACKAGE installs PACKAGE unless COMMAND exists.
require() { command -v "$1" >/dev/null || install_packages "$2"; }

# nginx_has_stream succeeds if NGINX has the stream module, either built in or loadable.
nginx_has_stream() {
	[ -e /usr/lib/nginx/modules/ngx_stream_module.so ] || [[ "$(nginx -V 2>&1) " == *"--with-stream "* ]]
}
