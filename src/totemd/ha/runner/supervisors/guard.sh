#!/bin/sh
# Keeps docker, podman and libvirt from starting what belongs to a highly available service that this node does not own.
# totemd-services installs this file. It must work before totemd runs, and after totemd was removed.
#
# claims/UNIT has a line for each name, as in --payload. Lines with a tab are for release 0.6.
# It fails closed: after any error, the supervisor starts nothing that the script has not ruled out.
set -eu
export LC_ALL=C
claims=$(dirname "$0")/claims
units=/etc/systemd/system
tab=$(printf '\t')
tried=
# Any container inherits the project's label from an image that compose has built. Only compose's own have this one.
by_compose=com.docker.compose.project.working_dir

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

# Prints the names that must not start here. In a trial, those of one unit, whoever owns it.
forbidden() {
    if [ -n "$tried" ]; then
        search -v "$tab" "$claims/$tried"
        return
    fi
    for file in "$claims"/*; do
        guard=$units/${file##*/}.d/zz-totemd-service.conf
        if [ -e "$guard" ]; then
            is_open "$guard" && continue
        else
            # The unit has left its service. Its payloads stay blocked for as long as it has a hold.
            set -- "${guard%/*}"/zz-totemd-hold.*.conf
            [ -e "$1" ] || continue
        fi
        search -v "$tab" "$file" || exit
    done
}

# Calls "$1 NAME" for each forbidden container of the supervisor $2, and "$1 '' PROJECT SERVICE" for compose.
for_each_container() {
    names=$(forbidden) || exit
    printf '%s\n' "$names" | while IFS=:/ read -r kind name service; do
        case $kind in
        "$2") "$1" "$name" </dev/null || exit ;;
        compose) "$1" "" "$name" "$service" </dev/null || exit ;;
        esac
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

# dockerd cannot be asked before it starts, so this searches its JSON, in which the quotes of a value are escaped.
# The next key tells the container's name from that of a label or a secret.
select_docker() {
    if [ -n "$1" ]; then
        search -lF "\"Name\":\"/$1\",\"Driver\":" ./*/config.v2.json
        return
    fi
    files=$(search -lF "\"com.docker.compose.project\":\"$2\"" ./*/config.v2.json) || return
    for label in "\"$by_compose\":" ${3:+"\"com.docker.compose.service\":\"$3\""}; do
        [ -n "$files" ] || return 0
        files=$(search -lF "$label" $files) || return
    done
    echo "$files"
}

# Prints the directories of the forbidden containers.
refused_by_docker() {
    docker_roots | while IFS= read -r root; do
        # The second form is for userns-remap.
        for directory in "$root"/containers "$root"/*.*/containers; do
            set -- "$directory"/*/config.v2.json
            [ -e "$1" ] || continue
            cd "$directory" || exit
            for key in '"Name":"/[^"]*","Driver":' '"Labels":[{n]' 'asBeenStartedBefore":[tf]'; do
                # dockerd skips a file that is empty or cut short.
                for file in $(search -L "$key" ./*/config.v2.json); do
                    if grep -aq '}[[:space:]]*$' "$file"; then
                        echo "totemd: $directory/${file#./} has an unknown format" >&2
                        exit 1
                    fi
                done
            done
            files=$(for_each_container select_docker docker) || exit
            for file in $files; do
                dirname "$directory/${file#./}"
            done
        done
    done
}

# dockerd applies restart policies only to containers that it has started before. The next start sets the mark again,
# so the policy itself stays as it is.
guard_docker() {
    names=$(forbidden)
    case $names in *docker:* | *compose:*) ;; *) return 0 ;; esac
    refused=$(refused_by_docker)
    printf '%s\n' "$refused" | while IFS= read -r container; do
        [ -z "$container" ] || clear_mark "$container/config.v2.json"
    done
}

# Turns the key into one that dockerd ignores. One byte in place needs no free space, and a power cut cannot tear it.
clear_mark() {
    match=$(search -bo '"HasBeenStartedBefore":true' "$1") || exit
    [ -n "$match" ] || return 0
    echo "totemd: not restarting ${1%/*}, because this node does not own its service"
    printf _ | dd of="$1" bs=1 seek=$((${match%%:*} + 1)) conv=notrunc,nocreat status=none || exit
}

# Prints the ids of the containers that match all these filters.
podman_ids() {
    podman ps --all --quiet --no-trunc ${policy:+--filter "$policy"} "$@"
}

select_podman() {
    if [ -n "$1" ]; then
        podman_ids --filter "name=^$(printf %s "$1" | sed 's/\./[.]/g')\$"
    else
        podman_ids --filter "label=$by_compose" --filter "label=com.docker.compose.project=$2" \
            ${3:+--filter "label=com.docker.compose.service=$3"}
    fi
}

# Prints the filters of podman-restart.service, which differ between releases and sites.
podman_policies() {
    unit=$(systemctl cat podman-restart.service) || exit
    printf '%s\n' "$unit" | grep '^ExecStart=' | grep -oE '(restart-policy|should-start-on-boot)=[a-z-]+' | sort -u
}

# Replaces that unit's commands. The policy keeps podman from waiting for any container that they would not start.
start_podman() {
    policies=$(podman_policies)
    status=0
    for policy in $policies; do
        candidates=$(podman_ids)
        refused=$(for_each_container select_podman podman)
        for container in $candidates; do
            case $refused in
            *"$container"*) echo "totemd: not restarting $container, because this node does not own its service" ;;
            *) [ -n "$tried" ] || podman start "$container" || status=$? ;;
            esac
        done
    done
    return "$status"
}

# libvirt calls this with a guest and an operation. Each start, restore and incoming migration includes "prepare".
guard_libvirt() {
    cat >/dev/null
    [ "$2" = prepare ] || return 0
    names=$(forbidden)
    refused=$(printf '%s\n' "$names" | search -xF -e "libvirt:$1")
    if [ -n "$refused" ]; then
        echo "$1 belongs to a highly available service that this node does not own; see: totemctl service status" >&2
        echo "If it has left that service, delete the holds: $units/*.d/zz-totemd-hold.SERVICE.conf" >&2
        return 1
    fi
}

# A refused resume would fail libvirt-guests.service, which would then not shut down the other guests.
# After an error, as on a full disk, those must still resume. The hook refuses ours in any case.
prune_resumed() {
    list=/var/lib/libvirt/libvirt-guests
    [ -s "$list" ] || return 0
    forbidden | sed -n 's/^libvirt://p' | while IFS= read -r name; do
        for uuid in $(virsh --connect=qemu:///system domuuid --domain "$name" </dev/null); do
            sed -i "s/ $uuid//" "$list" || true
        done
    done
}

# Runs what a boot runs for the supervisor $1, but changes nothing. Prints the containers that the claims cover.
try() {
    case $1 in
    docker) refused_by_docker ;;
    podman)
        # Without that unit, a boot starts no container.
        ! systemctl cat podman-restart.service >/dev/null 2>&1 || start_podman >/dev/null
        policy=
        for_each_container select_podman podman
        ;;
    # No guest has this name, so the hook must admit it.
    libvirt) /etc/libvirt/hooks/qemu.d/totemd / prepare begin - </dev/null ;;
    esac
}

case $1 in
docker) guard_docker ;;
docker-roots) docker_roots ;;
podman) start_podman ;;
libvirt) guard_libvirt "$2" "$3" ;;
libvirt-guests) prune_resumed ;;
try) tried=$3 && try "$2" ;;
*) exit 64 ;;
esac
