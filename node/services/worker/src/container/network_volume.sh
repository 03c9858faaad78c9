# Mounts a network volume at $0/network/$1/files, and becomes the program after the ninth argument.
# Errors go to $0/runtime.log, with exit code 75.
dir=$0/network/$1 variable=SEAWORTHY_MOUNT_$1 name=$2 type=$3 device=$4 server=$5 helper=$6
subpath=$7 copy_from=$8 seconds=$9
shift 9

fail() {
    echo "$1" >&2
    exit 1
}

# Enters the directory $2 of $1. Tasks and images can contain links to anywhere.
enter() {
    cd -P "$1" && top=$PWD && cd -P "./$2" || return
    case $PWD/ in "$top"/*) ;; *) fail "$2 is a link that leads outside" ;; esac
}

# As with Docker, an empty volume gets the files, the owner and the mode that the image has there.
# They are staged, so that an interrupted copy does not count as contents.
copy_image() {
    used=$(find . -mindepth 1 -maxdepth 1 ! -name '.seaworthy-*' ! -name lost+found -print -quit) ||
        return
    [ -z "$used" ] && source=$(enter "$0/rootfs" "$copy_from" 2>/dev/null && pwd) || return 0
    if [ -n "$(ls -A "$source")" ]; then
        staged=$(mktemp -d .seaworthy-XXXXXXXX) || return
        cp -RPp "$source/." "$staged" || { rm -rf "$staged"; return 1; }
        # Another replica may be doing the same.
        find "$staged" -mindepth 1 -maxdepth 1 -exec mv -n -t . {} +
        rm -rf "$staged"
    fi
    # A server may forbid it, and let the task write anyway.
    chown --reference="$source" . && chmod --reference="$source" . || true
}

attach() {
    [ -z "$helper" ] || command -v "$helper" >/dev/null || fail "install $helper on this worker"
    options=$(printenv "$variable")
    if [ -n "$server" ]; then
        address=$(getent ahosts -- "$server") || fail "cannot resolve $server"
        options=$options,addr=${address%% *}
    fi
    # Every user can read command lines, so the options go through a file in memory.
    mkdir -p "$dir" && mount -n -t tmpfs -o size=64k,mode=700 tmpfs "$dir" && cd -P "$dir" &&
        mkdir all files && dir=$PWD || return
    point=$(printf %s "$dir/all" | sed 's/\\/\\134/g; s/ /\\040/g')
    printf '%s\n' "$device $point $type $options" >fstab || return
    [ -n "$helper" ] && internal= || internal=--internal-only
    LIBMOUNT_FORCE_MOUNT2=always timeout --foreground -s KILL "$seconds" \
        mount -n $internal --fstab fstab --target "$dir/all"
    code=$?
    rm fstab
    case $code in
        0) ;;
        124 | 137) fail "the server did not respond within $seconds s" ;;
        *) return 1 ;;
    esac
    # Some helpers exit with 0 after a failure.
    [ "$(stat -c %d . all/. | uniq | wc -l)" = 2 ] || fail "nothing was mounted"
    enter "$dir/all" "$subpath" || return
    [ -z "$copy_from" ] || copy_image || fail "to skip the files of the image, set nocopy"
    mount -n --no-canonicalize --bind . "$dir/files"
}

(attach) </dev/null >"$0/runtime.log" 2>&1 || {
    why=$(tr -s '\n ' ' ' <"$0/runtime.log")
    printf '%s\n' "cannot mount volume $name: $why" >"$0/runtime.log"
    exit 75
}
unset "$variable"
exec "$@"
