# The target of `build` and `test-binaries`, and its C toolchain. Source it in the root of the
# repository. ARCH is x86_64 or aarch64; the default is this machine's.
# shellcheck shell=bash disable=SC2034

# The oldest glibc that the binaries support: that of RHEL 8 and Debian 10.
glibc=2.28

architecture=${ARCH:-$(uname -m)}
case $architecture in
    x86_64) debian=amd64 conda=linux-64 loader=/lib64/ld-linux-x86-64.so.2 ;;
    aarch64) debian=arm64 conda=linux-aarch64 loader=/lib/ld-linux-aarch64.so.1 ;;
    *) die "ARCH is '$architecture', but must be x86_64 or aarch64" ;;
esac
toolchain=$PWD/target/packaging/toolchain-$architecture
tools=$toolchain/bin/$architecture-conda-linux-gnu
sysroot=$toolchain/$architecture-conda-linux-gnu/sysroot

# `out` is the directory for the packages, and `emulator` the prefix that runs a target binary.
if [[ $architecture == "$(uname -m)" ]]; then
    is_cross=false out=target/package emulator=()
else
    cross_root=/usr/$architecture-linux-gnu
    is_cross=true out=target/package-$architecture emulator=("qemu-$architecture" -L "$cross_root")
    if ! command -v "qemu-$architecture" >/dev/null || [[ ! -e $cross_root/lib/libgcc_s.so.1 ]]; then
        die "a cross build needs: apt-get install qemu-user libc6-$debian-cross libgcc-s1-$debian-cross"
    fi
fi

# A binary needs the symbol versions of the glibc that it was linked against. conda-forge has a gcc
# that links against an old one on any machine.
install_toolchain() {
    [[ ! -x $tools-gcc ]] || return 0
    micromamba create --quiet --yes --prefix "$toolchain" --override-channels -c conda-forge \
        "gcc_impl_$conda=14" "sysroot_$conda=$glibc" patchelf ||
        die "cannot install a C toolchain for glibc $glibc: this needs micromamba and conda-forge"
}
