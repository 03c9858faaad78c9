#!/bin/sh
# Installs or upgrades Seaworthy from the files that `ci/packaging/build` made, after checking them.
#
#   install.sh SOURCE [SHA256]
#
# SOURCE   directory with the files, or its URL
# SHA256   hash of the file SHA256SUMS, from a source that you trust. Without it, this script finds
#          files that were damaged, but not files that somebody exchanged together with their hashes
#
# On Debian and its relatives it installs the package, elsewhere the same files. It changes no file
# in /etc/seaworthy that exists, and starts nothing that did not run. A first installation also
# gets the tools and CA certificates that a node needs from the distribution, if they are missing.
set -eu

die() {
    echo "install.sh: $*" >&2
    exit 1
}

# fetch NAME: copies a file from the source into the current directory.
fetch() {
    case $source in
        http://* | https://*)
            if command -v curl >/dev/null; then
                curl --fail --silent --show-error --location --output "$1" "$source/$1"
            else
                wget --quiet --output-document="$1" "$source/$1"
            fi
            ;;
        *) cp -- "$source/$1" "$1" ;;
    esac || die "cannot get $1 from $source"
}

# Installs the files of the archive $1.
install_archive() {
    mkdir root
    tar --extract --gzip --file "$1" --directory root --no-same-owner
    root/usr/bin/seaworthy version >/dev/null ||
        die "the binary does not run on this machine: it needs glibc 2.28 or newer; nothing was installed"
    if [ -e root/usr/bin/storm ] && [ -e /usr/bin/storm ] && [ ! -d /usr/share/seaworthy ]; then
        die "/usr/bin/storm is another program: move it away; nothing was installed"
    fi
    # Otherwise `backup restore` creates it for root alone, and the manager cannot start.
    [ -d /var/lib/seaworthy ] || install -d -m 755 /var/lib/seaworthy
    mkdir -p /etc/seaworthy
    for file in root/etc/seaworthy/*; do
        name=${file##*/}
        [ -e "/etc/seaworthy/$name" ] || cp "$file" /etc/seaworthy
    done
    # Replaces files instead of writing into them: the program may be running.
    cp --recursive --remove-destination root/usr/. /usr
    if [ -d /run/systemd/system ]; then
        systemd-sysusers seaworthy.conf
        systemctl daemon-reload
        systemctl try-restart seaworthy-manager.service seaworthy-worker.service seaworthy-archive.service \
            seaworthy-witness.service
    fi
}

# Installs one package: a name from the distribution, or a file.
install_package() {
    if command -v apt-get >/dev/null; then
        # Without recommended packages, which this machine may be unable to download, and without
        # questions about changed configuration files.
        set -- install --yes --no-install-recommends -o Dpkg::Options::=--force-confold "$1"
        # A fresh image has no package lists.
        apt-get "$@" || { apt-get update && apt-get "$@"; }
    elif command -v dnf >/dev/null; then
        dnf install --assumeyes "$1"
    elif command -v zypper >/dev/null; then
        zypper --non-interactive install "$1"
    else
        return 1
    fi
}

# need PURPOSE COMMANDS PACKAGES: unless one of the commands exists, installs the first of the
# packages that is available. A failure is only a warning, because the machine may be offline.
need() {
    for command in $2; do
        if PATH=$PATH:/usr/sbin:/sbin:/usr/libexec/catatonit:/usr/libexec/podman command -v "$command" >/dev/null; then
            return 0
        fi
    done
    for package in $3; do
        if install_package "$package"; then return 0; fi
    done
    echo "install.sh: warning: cannot install ${3%% *}; a node needs it for $1" >&2
}

[ $# -ge 1 ] || die "usage: install.sh SOURCE [SHA256]; SOURCE is a directory or a URL"
source=${1%/}
case $source in
    http://* | https://*) ;;
    *) source=$(cd "$source" && pwd) || die "$1 is neither a directory nor a URL" ;;
esac
[ "$(id -u)" = 0 ] || die "run this as root, for example with sudo"

umask 022 # Everybody may run the programs.
# Not in /tmp, where many machines run no programs.
work=$(mktemp -d /usr/lib/seaworthy-install.XXXXXX)
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
chmod 755 "$work" # apt reads the package as another user.
cd "$work"

fetch SHA256SUMS
if [ -n "${2:-}" ]; then
    echo "$2  SHA256SUMS" | sha256sum --check --quiet ||
        die "SHA256SUMS is not the file with hash $2; nothing was installed"
fi
if command -v dpkg >/dev/null; then
    ending="_$(dpkg --print-architecture).deb"
else
    ending="-$(uname -m).tar.gz"
fi
file=$(sed 's/^[^ ]* [ *]//' SHA256SUMS | grep -F -- "$ending" | grep '^seaworthy[^/]*$') ||
    die "$source has no file seaworthy*$ending: no package for this machine"
fetch "$file"
grep -F -- " $file" SHA256SUMS | sha256sum --check --quiet ||
    die "$file is damaged: it does not match SHA256SUMS; nothing was installed"

is_upgrade=false
[ ! -e /usr/bin/seaworthy ] || is_upgrade=true
case $file in
    *.deb) install_package "./$file" ;;
    *) install_archive "$file" ;;
esac
if $is_upgrade; then
    echo "Upgraded to $(seaworthy version). Running nodes were restarted."
else
    need HTTPS "update-ca-certificates update-ca-trust" ca-certificates
    need containers "crun runc" "crun runc"
    need "container networks" ip "iproute2 iproute"
    need "container networks" nft nftables
    need "containers with an init process" "catatonit tini-static docker-init" "catatonit tini"
    need "replicated volumes" mkfs.ext4 e2fsprogs
    echo "Installed $(seaworthy version). Next, on the first machine of a cluster:"
    echo "  sudo seaworthy init --systemd"
    example=/usr/share/seaworthy/example
    echo "Or first see what outages do to an example, without a cluster:"
    echo "  storm rehearse $example/compose.yaml --machines $example/machines.toml"
fi
