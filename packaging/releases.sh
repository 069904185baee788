# The releases on a host, for the package and for `make install`. `make deb` copies this file into the package's scripts.
#
#   HOME/releases/VERSION-STAMP  a release, as packaging/bundle has built it
#   HOME/current                 a link to the release that the commands start
#
# A process imports modules and runs scripts long after its start. So a release stays while any process has it mapped.

commands="totemd totemctl totemd-files totemd-services"
processes=/proc

# release_name VERSION: two builds of one version may differ.
release_name() {
    echo "$1-$(date --utc +%Y%m%d%H%M%S)"
}

# home_in PREFIX: a prefix such as /usr/local also holds other software.
home_in() {
    case $(basename -- "$1") in
    *totemd*) echo "${1%/}" ;;
    *) echo "${1%/}/totemd" ;;
    esac
}

# try_release RELEASE PRESENT_DAEMON: fail unless the units can start this release.
try_release() {
    # The units cannot write there, and would compile their modules at each start.
    "$1/bin/python3" -I -m compileall -q "$1/lib" || true
    for command in $commands; do
        # An empty file also exits with 0.
        setpriv --reuid=totemd --regid=totemd --clear-groups "$1/bin/$command" --help | grep -q . && continue
        echo "totemd: the user totemd cannot run $1/bin/$command" >&2
        return 1
    done
    if "$2" -t >/dev/null 2>&1 && ! "$1/bin/totemd" -t >/dev/null; then
        echo "totemd: the new release refuses a configuration that the present one accepts" >&2
        return 1
    fi
}

# switch_release HOME TARGET
switch_release() {
    # After a power cut, the link must not lead to empty files.
    sync --file-system "$1"
    ln -sfn "$2" "$1/current.new"
    mv --no-target-directory "$1/current.new" "$1/current"
    sync "$1"
}

# Write the byte code of the blocking client for the system's Python. Its users cannot.
compile_client() {
    /usr/bin/python3 -Ic 'from totemd.client import blocking, open_files' 2>/dev/null || true
}

# is_in_use DIRECTORY: also succeeds if that is unknown.
is_in_use() {
    [ -r "$processes/self/maps" ] || return 0
    mapped=$(readlink --canonicalize-missing -- "$1")/
    for process in "$processes"/[0-9]*; do
        status=0
        grep -qsF -- "$mapped" "$process/maps" || status=$?
        [ "$status" = 1 ] || [ ! -d "$process" ] || return 0
    done
    return 1
}

# may_use_0_6 HOME: a program with the client of 0.6.0 may have mapped none of its files, and imports more of them late.
# So any other Python counts that was running when 0.6.0 was replaced.
may_use_0_6() {
    pythons=$(find "$processes"/[0-9]*/exe -maxdepth 0 -lname '*/python3*' ! -lname '*/releases/*' 2>/dev/null || true)
    [ "$1/possible-users" -nt "$1/pyvenv.cfg" ] || echo "$pythons" >"$1/possible-users" || return 0
    echo "$pythons" | grep . | grep -qxFf "$1/possible-users" || is_in_use "$1/lib"
}

# delete_unused_releases HOME: if that is a link, its target may also hold other software.
delete_unused_releases() {
    for release in "$1"/releases/[0-9]*.*-20[0-9]???????????*; do
        [ "$release" -ef "$1/current" ] || is_in_use "$release" || rm -rf --one-file-system -- "$release" || true
    done
    # 0.6.0 is a virtual environment in HOME itself.
    if [ -e "$1/pyvenv.cfg" ] && [ ! -h "$1" ] && ! may_use_0_6 "$1"; then
        (cd "$1" && rm -rf --one-file-system bin include lib lib64 share possible-users pyvenv.cfg) || true
    fi
}
