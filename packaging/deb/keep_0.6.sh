# Keeps the files of the package 0.6.0 for its running processes. Later packages need none of this: see releases.sh.
#
# dpkg deletes an old package's files long before it runs postinst, but leaves those that are diverted.
# dpkg-divert takes one file at a time, which would last minutes, and no directories. So this writes its list itself.

diversions=${DPKG_ADMINDIR:-/var/lib/dpkg}/diversions
diverter=totemd-0.6

# dpkg reads the list again once it is another file.
replace_diversions() {
    chmod 0644 "$diversions.totemd"
    sync "$diversions.totemd"
    mv "$diversions.totemd" "$diversions"
}

end_diversions() {
    grep -qsx "$diverter" "$diversions" || return 0
    # Each entry has three lines: the path, its substitute, and the package that diverts it.
    sed "N;N;/\n$diverter\$/d" "$diversions" >"$diversions.totemd"
    replace_diversions
}

keep_previous_release() {
    old=/usr/lib/totemd
    [ -e "$old/pyvenv.cfg" ] && is_in_use "$old/lib" || return 0
    paths=$(dpkg-query --listfiles totemd | grep -E "^$old/(bin|lib|pyvenv.cfg)(/|\$)") || return 0
    end_diversions
    {
        [ ! -e "$diversions" ] || cat "$diversions"
        echo "$paths" | sed "s/.*/&\n&.dpkg-kept\n$diverter/"
    } >"$diversions.totemd"
    replace_diversions
    # The commands become links through `current`, and must work until postinst switches that.
    for command in /usr/sbin/totemd /usr/bin/totemctl /usr/sbin/totemd-files /usr/sbin/totemd-services; do
        [ ! -e "$command" ] || cp "$command" "$old/bin" || true
    done
    switch_release "$old" .
}
