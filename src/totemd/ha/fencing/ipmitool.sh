#!/bin/sh
# Runs ipmitool with the password in IPMI_PASSWORD. A fence agent that has no password adds -P '', which would win.
left=$#
while [ "$left" -gt 0 ]; do
    if [ "$1" = -P ] && [ -z "$2" ]; then
        shift
        left=$((left - 1))
    else
        set -- "$@" "$1"
    fi
    shift
    left=$((left - 1))
done
exec "${TOTEMD_IPMITOOL:?}" -E "$@"
