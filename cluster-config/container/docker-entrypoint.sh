#!/usr/bin/env bash
# The image's entry point, also installed as rabbitmq-server. If the first argument is another
# program, runs that, as RabbitMQ's image does. Otherwise runs warren with the arguments.
set -eu

if [ "${1:-}" = warren ]; then
    shift
elif [ $# -gt 0 ] && type -P -- "$1" >/dev/null; then
    exec "$@"
fi

# Options override the variables.
config=${WARREN_CONFIG:-} data_dir=${WARREN_NODE_DATA_DIR:-} previous=
for word; do
    for option in "$previous=$word" "$word"; do
        case $option in
            --config=*) config=${option#*=} ;;
            --data-dir=*) data_dir=${option#*=} ;;
        esac
    done
    previous=${word/*=*/}
done

configures() {
    grep -Eqs "^[^#]*$1" "$config"
}

# A mounted warren.toml replaces the image's, which names this directory.
if [ -z "${WARREN_RABBITMQ_CONFIG_DIR:-}" ] && ! configures config_dir; then
    for file in /etc/rabbitmq/{rabbitmq.conf,enabled_plugins,conf.d/*.conf}; do
        if [ -e "$file" ]; then
            export WARREN_RABBITMQ_CONFIG_DIR=/etc/rabbitmq
        fi
    done
fi

# A service written for RabbitMQ mounts its volume at RabbitMQ's path. Data in the default directory
# would then be lost with the container. A directory that was chosen or is in use stays.
default=
if ! configures data_dir; then
    default=$PWD/warren-data
elif configures "data_dir *= *[\"']/var/lib/warren/?[\"']"; then
    default=/var/lib/warren
fi
if [ -n "$default" ] && [ -z "$data_dir" ] && [ ! -e "$default/node-name" ] && [ ! -e "$default/CURRENT" ]; then
    for volume in /var/lib/rabbitmq/mnesia/*@* /var/lib/rabbitmq/mnesia /var/lib/rabbitmq; do
        if grep -qF " $volume " /proc/self/mounts; then
            export WARREN_NODE_DATA_DIR=$volume/warren
            # Commands that run beside the node do not inherit the variable.
            [ -d "$default" ] || install -d -m 700 "$default"
            ln -sf "$WARREN_NODE_DATA_DIR/local.sock" "$default/local.sock"
            break
        fi
    done
fi

exec warren "$@"
