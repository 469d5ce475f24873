#!/usr/bin/env bash
# The image's entry point, also installed as rabbitmq-server. If the first argument is another
# program, runs that, as RabbitMQ's image does. Otherwise runs warren with the arguments.
set -eu

if [ "${1:-}" = warren ]; then
    shift
elif [ $# -gt 0 ] && type -P -- "$1" >/dev/null; then
    exec "$@"
fi

# A service written for RabbitMQ mounts its volume at RabbitMQ's path. Data in the default directory
# would then be lost with the container. A directory that was chosen or is in use stays.
default=/var/lib/warren
if [ -z "${WARREN_NODE_DATA_DIR:-}" ] && [ ! -e $default/node-name ] && [ ! -e $default/CURRENT ] &&
    grep -qsx "data_dir = \"$default\"" "${WARREN_CONFIG:-}"; then
    for volume in /var/lib/rabbitmq/mnesia /var/lib/rabbitmq; do
        if grep -q "^[^ ]* $volume " /proc/self/mounts; then
            export WARREN_NODE_DATA_DIR=$volume/warren
            # Commands that run beside the node do not inherit the variable.
            ln -sf "$WARREN_NODE_DATA_DIR/local.sock" $default/local.sock
            break
        fi
    done
fi

exec warren "$@"
