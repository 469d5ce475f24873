#!/usr/bin/env bash
# The image's entry point, also installed as rabbitmq-server. If the first argument is another
# program, runs that, as RabbitMQ's image does. Otherwise chooses the data directory, and runs warren
# with the arguments. As root in the drop-in image, it gives that directory to DROP_IN_USER, and runs
# warren as that user.
set -eu
shopt -s nullglob

if [ "${1:-}" = warren ]; then
    shift
elif [ $# -gt 0 ] && type -P -- "$1" >/dev/null; then
    exec "$@"
fi

as_node=()
if [ "$EUID" = 0 ] && [ -n "${DROP_IN_USER:-}" ]; then
    as_node=(setpriv --reuid "$DROP_IN_USER" --regid "$DROP_IN_USER" --init-groups --no-new-privs)
fi

# Options override the variables.
config=${WARREN_CONFIG:-} chosen=${WARREN_NODE_DATA_DIR:-} writes=yes previous=
for word; do
    for option in "$previous=$word" "$word"; do
        case $option in
            --config=*) config=${option#*=} ;;
            --data-dir=*) chosen=${option#*=} ;;
            --check | --dev | --help | --version | -h | -V | export | help | manual | recover-admin) writes= ;;
        esac
    done
    previous=${word/*=*/}
done

configures() { grep -Eqs "^[^#]*$1" "$config"; }
has_data() { [ -e "$1/node-name" ] || [ -e "$1/CURRENT" ]; }
is_volume() { grep -qF " ${1// /\\040} " /proc/self/mounts; }
is_in_volume() { [[ $1 = /?* ]] && { is_volume "$1" || is_in_volume "${1%/*}"; }; }

has_rabbitmq_settings() {
    local file
    for file in /etc/rabbitmq/{rabbitmq.conf,rabbitmq.config,advanced.config,rabbitmq-env.conf,enabled_plugins,conf.d/*.conf}; do
        [ ! -e "$file" ] || return 0
    done
    [[ ! "${ERL_AFLAGS-} ${ERL_FLAGS-} ${ERL_ZFLAGS-}" =~ -(rabbit|mnesia|ra\ |osiris|config|args_file) ]] || return 0
    [[ ${!RABBITMQ_*} =~ _(MNESIA_|QUORUM_DIR|STREAM_DIR|SSL_[CDFKV]|ENABLED_PLUGINS|NODE_IP_ADDRESS|ERL_ARGS|START_ARGS) ]]
}

# Prints the directory of RabbitMQ's in which this node has its data, or else the first in a volume.
find_volume() {
    local dir
    for dir in "${usual[@]}" "${relocated[@]}"; do
        if has_data "$dir/warren"; then echo "$dir" && return; fi
    done
    for dir in "${relocated[@]}"; do
        if is_in_volume "$dir"; then echo "$dir" && return; fi
    done
    for dir in "${usual[@]}"; do
        if is_volume "$dir"; then echo "$dir" && return; fi
    done
}

# Lets the node's user pass through a directory and its parents, which keep their owners.
allow_search() {
    if [[ $1 != /?* ]] || "${as_node[@]}" test -x "$1"; then return; fi
    allow_search "${1%/*}"
    "${as_node[@]}" test -x "$1" || { chgrp "$DROP_IN_USER" "$1" && chmod g+x "$1"; }
}

# Creates a directory for the node, and fails if the node cannot use it.
prepare() {
    mkdir -p "$1" || return
    if [ ${#as_node[@]} -gt 0 ]; then
        allow_search "${1%/*}"
        # Another image or user id has written the data.
        if [ -e "$1/CURRENT" ]; then
            find "$1/" -xdev ! -user "$DROP_IN_USER" -exec chown -h "$DROP_IN_USER:" {} +
        elif ! "${as_node[@]}" test -O "$1"; then
            chown "$DROP_IN_USER:" "$1"
        fi
    fi
    "${as_node[@]}" test -w "$1" && { [ ! -e "$1/CURRENT" ] || "${as_node[@]}" test -r "$1/CURRENT"; }
}

# A mounted warren.toml replaces the image's, which names this directory.
if [ -z "${WARREN_RABBITMQ_CONFIG_DIR:-}" ] && ! configures config_dir && has_rabbitmq_settings; then
    export WARREN_RABBITMQ_CONFIG_DIR=/etc/rabbitmq
fi

# The server reports an invalid configuration when it starts.
listed=$(WARREN_NODE_DATA_DIR=$chosen warren ${config:+--config "$config"} data-dirs 2>/dev/null) || listed=${chosen:-/var/lib/warren}
mapfile -t dirs <<<"$listed"
configured=${dirs[0]%/} relocated=("${dirs[@]:1}") usual=()
[[ $configured = /* ]] || configured=$PWD/$configured
for dir in "${relocated[@]}" /var/lib/rabbitmq/mnesia; do usual+=("${dir%/}"/*@*); done
usual+=(/var/lib/rabbitmq/mnesia /var/lib/rabbitmq)

# A service written for RabbitMQ mounts its volume at RabbitMQ's path. Data in the default directory
# would then be lost with the container. A directory that was chosen or is in use stays, and so does
# one that this user cannot inspect.
data_dir=$configured
if [ -z "$chosen" ] && ! has_data "$configured" && { [ -x "$configured" ] || [ ! -e "$configured" ]; } &&
    { [ "$configured" = /var/lib/warren ] || ! configures data_dir; }; then
    volume=$(find_volume)
    if [ -n "$volume" ]; then
        data_dir=${volume%/}/warren
        export WARREN_NODE_DATA_DIR=$data_dir
    fi
fi

if [ -n "$writes" ]; then
    if ! prepare "$data_dir"; then
        echo "warren: user $("${as_node[@]}" id -u) cannot write to $data_dir; mount the volume read-write and give that directory to this user with chown -R, or run the drop-in image as root, which does so itself" >&2
        exit 69
    fi
    # Commands that run beside the node do not inherit the variable.
    if [ "$data_dir" != "$configured" ] && ! { prepare "$configured" && "${as_node[@]}" ln -sfn "$data_dir/local.sock" "$configured/local.sock"; }; then
        echo "warren: $configured is not writable; set WARREN_NODE_DATA_DIR=$data_dir, so that warrenctl finds the node" >&2
    fi
    for dir in "${usual[@]}" "${relocated[@]}"; do
        if [ -d "$dir/msg_stores" ] || [ -d "$dir/quorum" ] || [ -e "$dir/schema.DAT" ] || [[ ${dir##*/} = *@* && -d $dir && ! -x $dir ]]; then
            echo "warren: $dir holds RabbitMQ's data, which this node neither reads nor changes; to migrate its users, queues and messages, start RabbitMQ on it and see \`warrenctl migrate --help\`" >&2
            break
        fi
    done
fi

exec "${as_node[@]}" warren "$@"
