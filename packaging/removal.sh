# Removal, purge and reinstallation, for the packages and for `make install`. `make deb` copies this file into the
# packages' scripts. Nothing here may need Python, which is gone by the time of a purge.
# Any file of totemd may be missing, and any of its directories may be a link, a mount point or read-only.
#
# A host without totemd is still a node, and the others run its services. So its state, guards and firewall stay
# until it has left. If the disk does not prove that, a purge leaves their deletion to the administrator.

unit_settings=/etc/systemd/system
guard_name=zz-totemd-service.conf
libvirt_hook=/etc/libvirt/hooks/qemu.d/totemd
runner_files=/run/totemd-services
configuration=/etc/corosync/corosync.conf
node_state=/var/lib/totemd
replica=/var/lib/totemd-files/files.sqlite
witness_state=/var/lib/totemd-witness
firewall_state=/var/lib/totemd-firewall
# These load and repair the last table without totemd.
firewall_units="totemd-firewall-boot.service totemd-firewall.timer totemd-firewall.service"
firewall_link=$unit_settings/sysinit.target.wants/totemd-firewall-boot.service
stopped_by_removal=/var/lib/totemd.stopped
deferred_purge=/var/lib/totemd.purge
mount_table=/proc/self/mountinfo
newline='
'

booted() {
    [ -d /run/systemd/system ]
}

# runs UNIT: includes a unit that is still starting, for example because its address is missing.
runs() {
    booted && case $(systemctl show --value --property=ActiveState "$1") in
    active | activating | reloading) ;;
    *) false ;;
    esac
}

# needs_stop UNIT: a unit that is stopping may still be moving services, or may be about to restart after a crash.
needs_stop() {
    booted && case $(systemctl show --value --property=ActiveState "$1") in
    active | activating | reloading | deactivating) ;;
    *) false ;;
    esac
}

# stop UNIT: a package must obey policy-rc.d.
stop() {
    needs_stop "$1" || return 0
    if [ -n "${DPKG_MAINTSCRIPT_NAME:-}" ]; then
        deb-systemd-invoke stop "$1"
    else
        systemctl stop "$1"
    fi
}

replaces_corosync() {
    grep -qs "totemctl replace-corosync" "$unit_settings/corosync.service"
}

# This asks dpkg, because the package's files may be missing.
has_package() {
    case $(dpkg-query --show --showformat='${db:Status-Status}' totemd 2>/dev/null) in
    "" | not-installed | config-files) false ;;
    esac
}

# The table may be on a disk that is not mounted now, but will be at the next boot.
has_firewall() {
    [ -e "$firewall_state/table.nft" ] || [ -h "$firewall_link" ]
}

# unit_property UNIT NAME
unit_property() {
    systemctl show --value --property="$2" -- "$1"
}

# Print the running services that depend on corosync.service or are ordered after it, as HA managers are.
daemon_users() {
    for unit in $(unit_property corosync.service Before,RequiredBy,RequisiteOf,BoundBy,ConsistsOf | tr ' ' '\n' | sort -u); do
        case $unit in
        # These belong to the daemon.
        totemd.service | totemd-* | corosync-qdevice.service | corosync-notifyd.service) ;;
        # The runner moves a guarded unit away.
        *.service) [ -e "$unit_settings/$unit.d/$guard_name" ] || ! needs_stop "$unit" || echo "$unit" ;;
        esac
    done
}

# stop_order DAEMON USERS: systemctl begins with the first unit that it is given, whatever their dependencies.
stop_order() {
    {
        echo "$1 $1"
        for unit in $2; do
            # sbd stops only with the daemon.
            [ "$(unit_property "$unit" RefuseManualStop)" != yes ] || continue
            echo "$unit $1"
            for earlier in $(unit_property "$unit" After); do
                case " $2 " in
                *" $earlier "*) [ "$(unit_property "$earlier" RefuseManualStop)" = yes ] || echo "$unit $earlier" ;;
                esac
            done
        done
    } | tsort | paste -sd ' '
}

# Fail while an HA manager uses the daemon. Without the daemon, it would stop its resources or reset the host.
check_daemon_unused() {
    daemon=totemd.service
    ! replaces_corosync || daemon=corosync.service
    runs "$daemon" || return 0
    users=$(daemon_users | paste -sd ' ')
    [ -n "$users" ] || return 0
    cat >&2 <<END
totemd: nothing was stopped or removed, because this step would take the cluster's daemon away from: $users
Move their resources to other nodes, stop this node, and try again:
  systemctl stop $(stop_order "$daemon" "$users")
END
    # corosync cannot run in a managed cluster.
    if replaces_corosync && [ -x /usr/sbin/corosync ] && ! grep -Eqs '^\s*cluster_id\s*:' "$configuration"; then
        cat >&2 <<END
Or keep this node in its cluster. Switch to corosync, and try again:
  totemctl replace-corosync --undo --now
END
    fi
    return 1
}

# Move the services away. This ignores policy-rc.d, because the runner needs totemd's commands to stop them.
stop_runner() {
    if runs totemd-services.service; then
        echo "totemd was being removed from it" >"$runner_files/leave-reason" || true
    fi
    for unit in totemd-services.path totemd-services.service totemd-services-shutdown.service; do
        ! needs_stop "$unit" || systemctl stop "$unit"
    done
}

# Stop the daemon, and do what `totemctl replace-corosync --undo` does.
restore_corosync() {
    stop corosync.service
    if runs corosync.service; then
        echo "totemd: corosync.service still runs totemd. Stop it first: systemctl stop corosync" >&2
        return 1
    fi
    systemctl --quiet disable corosync.service
    systemctl --quiet unmask totemd.service
    rm "$unit_settings/corosync.service"
    ! booted || systemctl daemon-reload
    echo "corosync.service is corosync's own unit again, and is not enabled. To go back, with totemd installed:"
    echo "  totemctl replace-corosync && systemctl enable --now corosync"
}

# Do what `totemd-files guard --undo` does, which needs Python. Another file system at that place stays mounted.
release_mount_point() {
    ! runs totemd-files-mount || return 0
    # The shared files may lie on top of the guard.
    for _ in files guard; do
        case $(findmnt --noheadings --output SOURCE --mountpoint /etc/totemd/shared 2>/dev/null | tail -n 1) in
        totemd-files | totemd-guard) umount --lazy /etc/totemd/shared || true ;;
        "") ;;
        *) return 0 ;;
        esac
    done
    chattr -i /etc/totemd/shared 2>/dev/null || true
}

stop_node() {
    for unit in totemd totemd-files totemd-witness totemd-web totemd-alerts totemd-metrics.timer; do
        # A removal must work on a full disk.
        ! runs "$unit" || echo "$unit" >>"$stopped_by_removal" || true
    done
    # Cancel a pending wait for quorum, which would never end. If the wait is over, dependent units keep running.
    if [ "$(systemctl show --value --property=ActiveState totemd-quorum.service 2>/dev/null)" = activating ]; then
        stop totemd-quorum.service
        systemctl reset-failed totemd-quorum.service 2>/dev/null || true
    fi
    stop_runner
    for unit in totemd-witness totemd-web.path totemd-web totemd-metrics.timer totemd-alerts totemd-files-mount totemd-files; do
        stop "$unit"
    done
    if replaces_corosync; then
        restore_corosync
    else
        stop totemd
    fi
    # If their files are damaged, the daemon and the store keep restarting, and each restart pulls these in again.
    stop_runner
    stop totemd-web.path
    stop totemd-firewall.path
    totemd-files guard --undo 2>/dev/null || release_mount_point
}

# Print the enabled units that a removal has stopped, and forget the removal.
take_stopped_units() {
    rm -f "$deferred_purge" || true
    [ -e "$stopped_by_removal" ] || return 0
    for unit in $(sort -u "$stopped_by_removal"); do
        if ! runs "$unit" && systemctl --quiet is-enabled "$unit" 2>/dev/null; then
            printf ' %s' "$unit"
        fi
    done
    rm "$stopped_by_removal"
}

# save_firewall_units DIRECTORY
save_firewall_units() {
    for unit in $firewall_units; do
        rm -f "$1/$unit.kept"
        has_firewall && [ -e "$1/$unit" ] || continue
        # A link needs no free space.
        ln "$1/$unit" "$1/$unit.kept" 2>/dev/null || cp "$1/$unit" "$1/$unit.kept"
        sync "$1/$unit.kept" "$1"
    done
}

# restore_firewall_units DIRECTORY
restore_firewall_units() {
    for unit in $firewall_units; do
        [ -e "$1/$unit.kept" ] || continue
        # After an aborted removal, both names belong to one file, which mv refuses.
        [ -e "$1/$unit" ] || mv "$1/$unit.kept" "$1/$unit"
        rm -f "$1/$unit.kept"
        sync "$1"
    done
}

# delete_firewall_units DIRECTORY
delete_firewall_units() {
    for unit in $firewall_units; do
        rm -f "$1/$unit" "$1/$unit.kept"
    done
}

guarded_units() {
    for guard in "$unit_settings"/*.d/"$guard_name"; do
        [ ! -e "$guard" ] || basename "${guard%.d/*}"
    done
}

# service_of UNIT: the last word of the guard's first line.
service_of() {
    sed -n '1s/.*[ /]//p' "$unit_settings/$1.d/$guard_name"
}

# Print the command that keeps the guarded units from starting at boot, if any is enabled.
disable_command() {
    enabled=""
    for unit in $(guarded_units); do
        case $(systemctl is-enabled -- "$unit" 2>/dev/null) in
        enabled | indirect) enabled="$enabled '$unit'" ;;
        esac
    done
    [ -z "$enabled" ] || printf 'systemctl disable%s\n' "$enabled"
}

# exists PATTERN
exists() {
    [ -e "$1" ]
}

# Print this node's id if corosync.conf marks it as leaving, as `cluster leave` and `node remove --force` do.
leaving_nodeid() {
    uuid=$(sed -n 's/^ *"uuid": "\([0-9a-f]*\)".*/\1/p' "$node_state/identity" 2>/dev/null) || return 0
    awk -v own="uuid: $uuid" '
        $1 == "nodeid:" { nodeid = $2 }
        $1 " " $2 == own { is_own = 1 }
        $1 " " $2 == "leaving: yes" { is_leaving = 1 }
        $1 == "}" && is_own && is_leaving { print nodeid }
        $1 == "}" { nodeid = is_own = is_leaving = "" }' "$configuration" 2>/dev/null || true
}

# Succeed only on proof. A node that was removed in its absence has none.
has_left() {
    if ! exists "$node_state/identity" && ! exists "$node_state"/ringid_*; then
        # `cluster separate` moves the state aside, and the configuration last.
        exists "$node_state"/separated-* && ! exists "$configuration"
        return
    fi
    nodeid=$(leaving_nodeid)
    [ -n "$nodeid" ] || return 1
    exists "$replica" || return 0
    # The mark comes first, and the shared files can depend on this replica until it no longer counts.
    counted=$(grep -so '"counted": \[[0-9, ]\+\]' "$node_state/replicas") || return 1
    ! echo "$counted" | grep -qw "$nodeid"
}

# Any part will do, because the others may be in another directory, or on a disk that is not mounted.
has_been_a_node() {
    exists "$node_state/identity" || exists "$node_state"/ringid_* || exists "$replica" ||
        [ -n "$(guarded_units)" ] || has_firewall
}

# Print what this host may still be in a cluster: node, witness, or nothing.
cluster_role() {
    if has_been_a_node && ! has_left; then
        echo node
    elif exists "$witness_state"/*.record; then
        echo witness
    fi
}

# explain_removal PURGE_COMMAND UNIT_DIRECTORY
explain_removal() {
    guarded=$(guarded_units | paste -sd ' ')
    [ -n "$guarded" ] || has_firewall || return 0
    echo "totemd: removing totemd does not take this host out of its cluster. Also after a reboot:"
    [ -z "$guarded" ] || printf '  these units cannot start here, because another node may run them: %s\n' "$guarded"
    if [ -e "$firewall_state/table.nft" ] && [ -s "$2/totemd-firewall-boot.service" ]; then
        echo "  the cluster's last firewall stays in force"
    elif has_firewall; then
        echo "The cluster's firewall will not be loaded at the next boot, unless it has its unit in $2 and its table in $firewall_state."
    fi
    for record in "$runner_files"/*.resources; do
        [ -e "$record" ] || continue
        echo "Service $(basename "$record" .resources) may still run here: it is in maintenance, or did not stop."
    done
    echo "To resume, install totemd again."
    echo "To leave the cluster for good:"
    echo "  on another node: totemctl node remove NODE"
    disable_command | sed 's/^/  here: /'
    echo "  here: $1"
    [ -z "$(cluster_role)" ] || echo "  here: sh $deferred_purge"
}

# Print the services that have a mount or an enabled unit.
services_to_hold() {
    for unit in $(guarded_units); do
        case $unit:$(systemctl is-enabled -- "$unit" 2>/dev/null) in
        *.mount:* | *:enabled | *:indirect | *:generated) service_of "$unit" ;;
        esac
    done | sort -u
}

# hold_service NAME: block the units of a service, as totemd/ha/holds.py does.
hold_service() {
    service=$1
    for unit in $(guarded_units); do
        # A template's drop-in would also block the instances that join a service later.
        case $unit in *@.*) continue ;; esac
        [ "$(service_of "$unit")" = "$service" ] || continue
        hold=$unit_settings/$unit.d/zz-totemd-hold.$service.conf
        cat >"$hold" <<END
# totemd no longer manages this unit, and another host may be running it or using its disk.
# To use it on this host, delete this file.
[Unit]
ConditionPathExists=!$hold
END
        sync "$hold" "${hold%/*}"
    done
    printf 'totemd: another host may be running service %s, so its units stay blocked here.\n' "$service"
    echo "To allow them on this host:"
    echo "  rm -f $unit_settings/*.d/zz-totemd-hold.$service.conf && systemctl daemon-reload"
}

# explain_protection MOUNT
explain_protection() {
    # The runner has had no chance to undo this after a power cut. Only it can tell its flag from an administrator's.
    directory=$(systemd-escape --unescape --path -- "${1%.mount}" 2>/dev/null) || return 0
    if ! grep -qF " $directory " /proc/mounts && lsattr -dl "$directory" 2>/dev/null | grep -qw Immutable; then
        printf 'The directory under the mount is write-protected. To undo that, run chattr -R -i on %s\n' "$directory"
    fi
}

delete_drop_in() {
    rm "$1"
    rmdir "${1%/*}" 2>/dev/null || true
}

release_guards() {
    for order in "$unit_settings"/totemd-services-shutdown.service.d/*.totemd.conf; do
        [ ! -e "$order" ] || delete_drop_in "$order"
    done
    rm -f "$unit_settings"/totemd-gate-*.service
    [ -n "$(guarded_units)" ] || return 0
    for held in $(services_to_hold); do
        hold_service "$held"
    done
    for unit in $(guarded_units); do
        case $unit in *.mount) explain_protection "$unit" ;; esac
        delete_drop_in "$unit_settings/$unit.d/$guard_name"
    done
    echo "totemd: the cluster no longer controls the units of its services on this host."
}

# These guards of docker, podman and libvirt run a script in the runner's state directory.
release_supervisors() {
    notice=""
    for guard in "$unit_settings"/*.d/zz-totemd-supervisor.conf "$libvirt_hook"; do
        [ -e "$guard" ] || continue
        delete_drop_in "$guard"
        notice="totemd: restart policies and autostart apply again to the containers and guests of the cluster's services."
    done
    [ -z "$notice" ] || echo "$notice"
}

# is_mount_point PATH: unlike a comparison of devices, this finds bind mounts, and does not wait for a hung mount.
is_mount_point() {
    case $mount_points in
    *"$newline$1$newline"*) ;;
    *) false ;;
    esac
}

has_mount_below() {
    case $mount_points in
    *"$newline$1/"*) ;;
    *) false ;;
    esac
}

# empty_directory PATH NAME: PATH has no links in it, and NAME is the directory as the administrator knows it.
empty_directory() (
    for entry in "$1"/* "$1"/.[!.]* "$1"/..?*; do
        name=$2/${entry##*/}
        if is_mount_point "$entry"; then
            printf 'totemd: keeping %s: another file system is mounted there\n' "$name"
        elif has_mount_below "$entry"; then
            empty_directory "$entry" "$name"
        elif [ "$entry" = "$1/lost+found" ] && is_mount_point "$1"; then
            continue
        elif [ -e "$entry" ] || [ -h "$entry" ]; then
            errors=$(rm -rf --one-file-system -- "$entry" 2>&1) ||
                printf 'totemd: could not delete %s: %s\n' "$name" "${errors%%"$newline"*}"
        fi
    done
)

# delete_directories PATH...: never fails, and says what it keeps. A mount point is only emptied.
delete_directories() (
    # The kernel writes a space as \040, which is \0040 for printf. The dot keeps the last newline.
    mount_points=$(printf '\n%b\n.' "$(cut -d ' ' -f 5 "$mount_table" 2>/dev/null | sed 's/\\/\\0/g')")
    for directory in "$@"; do
        directory=${directory%/}
        target=$(readlink --canonicalize-missing -- "$directory") || target=$directory
        if [ ! -e "$directory" ] && [ ! -h "$directory" ]; then
            continue
        elif [ ! -r "$mount_table" ]; then
            echo "totemd: keeping $directory: /proc is not mounted, so other file systems below it would go unnoticed"
        elif [ -h "$directory" ]; then
            # Whatever its name, the target may also hold backups, guests, or the state that a removal must keep.
            printf 'totemd: keeping %s, the target of the link %s: delete it if nothing else is stored there\n' "$target" "$directory"
            rm -f -- "$directory" || true
        elif [ ! -d "$directory" ]; then
            rm -f -- "$directory" || true
        else
            empty_directory "$target" "$directory"
            rmdir -- "$directory" 2>/dev/null || true
        fi
    done
)

# delete_installation HOME: only what `make install` has put there. PREFIX may be the source tree, or /var/lib.
delete_installation() {
    # 0.6.0 is a virtual environment in HOME itself.
    if [ -e "$1/pyvenv.cfg" ]; then
        rm -f "$1/lib64" "$1/.gitignore" "$1/possible-users" "$1/pyvenv.cfg" || true
        delete_directories "$1/bin" "$1/include" "$1/lib" "$1/share"
    fi
    rm -f "$1/current" "$1/current.new" || true
    delete_directories "$1/releases" "$1/system-python"
    rmdir "$1" 2>/dev/null || true
}

release_firewall() {
    for unit in $firewall_units; do
        ! runs "$unit" || systemctl stop "$unit"
    done
    # In a chroot, the table would be the host's.
    if { [ -d "$firewall_state" ] || has_firewall; } && booted && nft delete table inet totemd 2>/dev/null; then
        echo "totemd: the cluster's firewall no longer protects this host."
    fi
    rm -f "$firewall_link" /run/systemd/system/nftables.service.d/zz-totemd.conf "$firewall_state.left"
    delete_directories "$firewall_state" /run/totemd-firewall
}

# delete_node UNIT_DIRECTORY: keeps /etc/corosync, which corosync also uses.
delete_node() {
    release_guards
    release_supervisors
    release_firewall
    delete_firewall_units "$1"
    delete_directories /var/lib/totemd /var/lib/totemd-files /var/lib/totemd-web /var/lib/totemd-alerts /var/log/totemd
    delete_directories /var/cache/totemd-web /var/lib/totemd-witness /var/lib/totemd-services
    rm -f "$stopped_by_removal"
    # A removal keeps the socket directories, so that containers reach a totemd that is installed again.
    delete_directories /run/totemd /run/totemd-files
    for unit in totemd totemd-files totemd-files-mount totemd-web totemd-alerts totemd-witness; do
        rm -f "$unit_settings"/*.wants/"$unit.service"
    done
    rm -f "$unit_settings/totemd.service.wants/totemd-quorum.target" "$unit_settings/timers.target.wants/totemd-metrics.timer"
    for directory in "$unit_settings/totemd.service.wants" "$unit_settings/totemd-files.service.wants" \
        /etc/totemd/shared /etc/totemd/alerts.d /etc/totemd; do
        rmdir "$directory" 2>/dev/null || true
    done
    [ ! -d /var/log/corosync ] || chown --recursive --from=totemd root /var/log/corosync || true
    if [ -d /etc/corosync ]; then
        # The totemd user is kept, as is usual for system users, but no longer owns any files.
        chown --recursive --from=totemd root /etc/corosync || true
        chown --recursive --from=:totemd :root /etc/corosync || true
        chmod g-w /etc/corosync || true
        echo "totemd: keeping /etc/corosync: corosync also uses the configuration and key"
    fi
    rm -f "$deferred_purge"
}

# finish_purge UNIT_DIRECTORY: what the deferred purge runs.
finish_purge() {
    if has_package || [ -h /usr/local/sbin/totemd ] || [ -e /usr/local/sbin/totemd ]; then
        echo "totemd: nothing was deleted, because totemd is installed again. Purge it first." >&2
        return 1
    fi
    delete_node "$1"
    ! booted || systemctl daemon-reload
}

# defer_purge SOURCE UNIT_DIRECTORY: write a script, because a purge leaves no command, and cannot be repeated by apt.
defer_purge() (
    umask 077
    rm -f "$deferred_purge"
    sed -n '/^# Removal, purge and reinstallation/,/^# End of removal.sh/p' "$1" >"$deferred_purge" &&
        grep -q '^# End of removal.sh' "$deferred_purge" &&
        printf "set -e\nfinish_purge '%s'\n" "$2" >>"$deferred_purge"
)

# purge_node SOURCE UNIT_DIRECTORY: SOURCE is a file that contains the text of this one.
purge_node() {
    case $(cluster_role) in
    node)
        echo "totemd: this host may still be a node of a cluster, which can need its vote and its copy of the shared files."
        echo "So the purge keeps its identity and that copy in /var/lib, its guards, its firewall and its enabled units."
        departure="totemctl node remove NODE, or edit the corosync.conf of a ring configured by hand"
        ;;
    witness)
        echo "totemd: this host may still be the witness of a cluster, which can need its vote."
        echo "So the purge keeps all state of totemd, including $witness_state, and its enabled units."
        departure="totemctl cluster witness remove"
        ;;
    *)
        delete_node "$2"
        return
        ;;
    esac
    echo "To resume, install totemd again. If this host is gone for good, take it out on another node"
    echo "($departure). Then delete what was kept:"
    # A purge must work on a full disk.
    if defer_purge "$1" "$2"; then
        echo "  sh $deferred_purge"
    else
        rm -f "$deferred_purge" || true
        echo "  cannot write $deferred_purge: repair that, then install and purge totemd again"
    fi
}

# End of removal.sh
