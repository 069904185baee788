# Keeps the files of the package 0.6.0 for its running processes. Later packages need none of this: see releases.sh.
#
# dpkg deletes an old package's files long before it runs postinst, but leaves those that are diverted.
# dpkg-divert takes one file at a time, which would last minutes, and no directories. So this writes its list itself.

diversions=${DPKG_ADMINDIR:-/var/lib/dpkg}/diversions
diverter=totemd-0.6
old=/usr/lib/totemd
old_commands="/usr/sbin/totemd /usr/bin/totemctl /usr/sbin/totemd-files /usr/sbin/totemd-services"

# dpkg reads the list again once it is another file.
replace_diversions() {
    chmod 0644 "$diversions.totemd"
    sync "$diversions.totemd"
    mv "$diversions.totemd" "$diversions"
}

end_diversions() {
    if [ -d "$old/diverted" ]; then
        # If 0.6.0 was installed again in the meantime, dpkg has put its files there.
        cp --archive --link --remove-destination "$old/diverted/." "$old"
        rm -r "$old/diverted"
    fi
    grep -qsxF "$diverter" "$diversions" || return 0
    # Each entry has three lines: the path, its substitute, and the package that diverts it.
    sed "N;N;/\n$diverter\$/d" "$diversions" >"$diversions.totemd"
    replace_diversions
}

keep_previous_release() {
    [ -e "$old/pyvenv.cfg" ] || return 0
    paths=$(dpkg-query --listfiles totemd | grep -E "^$old/(bin|lib|pyvenv.cfg)(/|\$)") || return 0
    end_diversions
    mkdir -p "$old/bin" "$old/diverted"
    # An earlier upgrade has left this, if the host has gone back since.
    rm -f "$old/possible-users"
    # The commands become links through `current`, and must work until postinst switches that.
    for command in $old_commands; do
        [ -h "$command" ] || [ ! -e "$command" ] || cp "$command" "$old/bin"
    done
    switch_release "$old" .
    touch "$diversions"
    cat "$diversions" >"$diversions.totemd"
    # dpkg does nothing at all while a path is diverted twice.
    echo "$paths" | grep -vxFf "$diversions" | sed "s,^$old\(.*\),&\n$old/diverted\1\n$diverter," >>"$diversions.totemd"
    replace_diversions
}
