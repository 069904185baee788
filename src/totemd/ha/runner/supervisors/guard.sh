#!/bin/sh
# Keeps docker, podman and libvirt from starting what belongs to a highly available service that this node does not own.
# totemd-services installs this file. It must work before totemd runs, and after totemd was removed.
#
# claims/UNIT has a line for each claim: the supervisor, and the patterns that a description must all match.
set -eu
export LC_ALL=C
claims=$(dirname "$0")/claims
units=/etc/systemd/system
tab=$(printf '\t')

# Only an error is a failure, not the lack of a match.
search() {
    grep -a "$@" || [ $? = 1 ]
}

# Tells whether the guard $1 would let its unit start: on the owner, once the service's disks are mounted.
is_open() {
    [ -e "$(sed -n 's/^ConditionPathExists=//p' "$1")" ] || return 1
    sed -n 's/%%/%/g; s/^AssertPathIsMountPoint=//p' "$1" | while IFS= read -r path; do
        mountpoint -q -- "$path" || exit 1
    done
}

# Prints the lines of the listing $2 that the supervisor $1 must not start.
forbidden() {
    for file in "$claims"/*; do
        guard=$units/${file##*/}.d/zz-totemd-service.conf
        [ -e "$guard" ] || continue
        ! is_open "$guard" || continue
        while IFS=$tab read -r supervisor patterns; do
            [ "$supervisor" = "$1" ] || continue
            lines=$2
            patterns=$patterns$tab
            while [ -n "$patterns" ]; do
                lines=$(printf '%s\n' "$lines" | search -E -e "${patterns%%"$tab"*}") || exit
                patterns=${patterns#*"$tab"}
            done
            [ -z "$lines" ] || printf '%s\n' "$lines"
        done <"$file" || exit
    done
}

# Prints the values of dockerd's option $1, which is a pattern.
docker_option() {
    cat /etc/default/docker /etc/sysconfig/docker "$units"/docker.service "$units"/docker.service.d/*.conf 2>/dev/null |
        sed -nE '/^ *#/d; s#.*('"$1"')["=[:space:]]+(/[^"'\''[:space:]]+).*#\2#p'
}

docker_roots() {
    echo /var/lib/docker
    docker_option '--data-root|--graph|[ "]-g'
    for settings in /etc/docker/daemon.json $(docker_option --config-file); do
        paste -s "$settings" 2>/dev/null | sed -nE 's#.*"(data-root|graph)"[:[:space:]]+"(/[^"]+)".*#\2#p'
    done
}

# dockerd applies restart policies only to containers that it has started before. The next start sets the mark again,
# so the policy itself stays as it is.
guard_docker() {
    mark='"HasBeenStartedBefore":true'
    docker_roots | while IFS= read -r root; do
        # The second form is for userns-remap.
        for directory in "$root"/containers "$root"/*.*/containers; do
            set -- "$directory"/*/config.v2.json
            [ -e "$1" ] || continue
            listing=$(cd "$directory" && search -H "$mark" ./*/config.v2.json)
            listing=$(forbidden docker "$listing")
            for container in $(printf '%s\n' "$listing" | cut -d/ -f2 | sort -u); do
                clear_mark "$directory/$container/config.v2.json"
            done
        done
    done
}

# Turns the key into one that dockerd ignores. One byte in place needs no free space, and a power cut cannot tear it.
clear_mark() {
    echo "totemd: not restarting ${1%/*}, because this node does not own its service"
    match=$(grep -abo "$mark" "$1")
    printf _ | dd of="$1" bs=1 seek=$((${match%%:*} + 1)) conv=notrunc,nocreat status=none
}

# Replaces the commands of podman-restart.service, whose filters differ between releases and sites.
# The filter keeps podman from waiting for any container but those that the unit's own command would start.
start_podman() {
    unit=$(systemctl cat podman-restart.service)
    status=0
    for filter in $(printf '%s\n' "$unit" | grep '^ExecStart=' | grep -oE '(restart-policy|should-start-on-boot)=[a-z-]+' | sort -u); do
        listing=$(podman ps --all --filter "$filter" --format '{{.ID}} "Name":"/{{.Names}}" {{json .Labels}}')
        refused=$(forbidden podman "$listing")
        refused=$(printf '%s\n' "$refused" | cut -d' ' -f1)
        for container in $(printf '%s\n' "$listing" | cut -d' ' -f1); do
            case $refused in
            *"$container"*) echo "totemd: not restarting $container, because this node does not own its service" ;;
            *) podman start "$container" || status=$? ;;
            esac
        done
    done
    return "$status"
}

# libvirt calls this with a guest and an operation. Each start, restore and incoming migration includes "prepare".
guard_libvirt() {
    cat >/dev/null
    [ "$2" = prepare ] || return 0
    refused=$(forbidden libvirt "\"Name\":\"/$1\"")
    if [ -n "$refused" ]; then
        echo "$1 belongs to a highly available service that this node does not own; see: totemctl service status" >&2
        return 1
    fi
}

# A refused resume would fail libvirt-guests.service, which would then not shut down the other guests.
prune_resumed() {
    list=/var/lib/libvirt/libvirt-guests
    [ -s "$list" ] || return 0
    for definition in /etc/libvirt/qemu/*.xml; do
        refused=$(forbidden libvirt "\"Name\":\"/$(basename "$definition" .xml)\"")
        [ -n "$refused" ] || continue
        uuid=$(sed -n 's#^  <uuid>\([0-9a-f-]*\)</uuid>$#\1#p' "$definition")
        # On a full disk, the other guests must still resume. The hook refuses this one.
        [ -z "$uuid" ] || sed -i "s/ $uuid//" "$list" || true
    done
}

case $1 in
docker) guard_docker ;;
docker-roots) docker_roots ;;
podman) start_podman ;;
libvirt) guard_libvirt "$2" "$3" ;;
libvirt-guests) prune_resumed ;;
*) exit 64 ;;
esac
