#!/bin/sh
# The image's entry point. It takes the commands and variables that users of Consul's image know:
# see "Containers" in docs/guides/production.md.
set -eu

here=$(dirname "$(readlink -f "$0")")
config_dir=${CONSUL_CONFIG_DIR:-/consul/config}

local_config=
if [ -n "${CONSUL_LOCAL_CONFIG:-}" ]; then
    local_config=$config_dir/local.json
    [ -w "$config_dir" ] || local_config=$(mktemp -d)/local.json
    (umask 077 && printf '%s\n' "$CONSUL_LOCAL_CONFIG" >"$local_config")
fi

# Every agent starts here, and reads CONSUL_LOCAL_CONFIG once: with the folder, or else first.
run_agent() {
    unread=$local_config previous=
    for word; do
        shift && set -- "$@" "$word"
        flag=$previous path=$word
        case $word in -*=*) flag=${word%%=*} path=${word#*=} ;; esac
        case $flag in
        *-config-dir)
            if [ "$path" -ef "$config_dir" ]; then
                [ -w "$config_dir" ] || set -- "$@" ${unread:+"-config-file=$unread"}
                unread=
            fi
            ;;
        *-config-file) [ ! "$path" -ef "$local_config" ] || unread= ;;
        esac
        previous=$word
    done
    exec lictor agent ${unread:+"-config-file=$unread"} "$@"
}

case ${1:--} in
agent) shift ;;
-*) exec lictor "$@" ;;
consul | lictor | */bin/consul | */bin/lictor)
    shift
    [ "${1:-}" = agent ] || exec lictor "$@"
    shift
    run_agent "$@"
    ;;
*)
    # A command of Lictor's goes before a program of the same name, such as `watch`.
    if ! command -v "$1" >/dev/null || lictor -h | grep -qF "    $1  "; then
        exec lictor "$@"
    fi
    if [ -n "$local_config" ] && [ ! -w "$config_dir" ]; then
        echo "==> An agent that $1 starts would not get CONSUL_LOCAL_CONFIG, because user $(id -u) cannot" \
            "write to $config_dir. Make that folder writable, or move the settings to a file in it." >&2
        exit 1
    fi
    exec "$@"
    ;;
esac

for interface in ${CONSUL_BIND_INTERFACE:-} ${CONSUL_CLIENT_INTERFACE:-}; do
    if [ ! -e "/sys/class/net/$interface" ]; then
        echo "==> This container has no network interface $interface." >&2
        exit 1
    fi
done

# Each flag is put in front, so the caller's own flags and files come later and win.
if [ -n "${CONSUL_CLIENT_INTERFACE:-}" ]; then
    set -- "-client={{ GetInterfaceIP \"^$CONSUL_CLIENT_INTERFACE\$\" }}" "$@"
fi
if [ -n "${CONSUL_BIND_INTERFACE:-}" ]; then
    set -- "-bind={{ GetInterfaceIP \"^$CONSUL_BIND_INTERFACE\$\" }}" "$@"
fi
if [ -n "${CONSUL_DATA_DIR:-}" ]; then
    set -- "-data-dir=$CONSUL_DATA_DIR" "$@"
fi
case " $* " in
*-config-dir[=\ ]"$config_dir "* | *-config-dir[=\ ]"$config_dir/ "*) ;; # not twice
*) set -- "-config-dir=$config_dir" "$@" ;;
esac
# A file rather than -data-dir, which would override a data_dir in the caller's files.
run_agent "-config-file=$here/image-defaults.json" "$@"
