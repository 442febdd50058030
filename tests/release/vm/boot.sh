#!/bin/bash
# Runs a command in a small virtual machine with systemd and cgroup v2.
#
#   boot.sh PROJECT COMMAND [ARGUMENT...]
#
# The command runs as root in PROJECT, as a systemd service, with PROJECT/.venv/bin first in PATH. Its
# output and exit code are this script's. 125 means that the machine did not finish, and 126 that QEMU or
# the kernel could not be downloaded. The machine is emulated and has no network. It sees /usr, /etc, the
# project and its Python through overlays, so it cannot change them. It can write to /out.
#
# Needs Debian on x86-64 with current package lists. Packages are unpacked, not installed.
# Emulation is slow, so compile the bytecode first (python -m compileall src tests).
#
#   VM_KERNEL    the kernel's package (linux-image-amd64; on Debian 12 also linux-image-6.12-amd64)
#   VM_CACHE     where packages are unpacked (~/.cache/accord-vm)
#   VM_OUT       the directory that the machine sees as /out (a temporary one)
#   VM_SECONDS   the timeout in real seconds (1200)
set -euo pipefail

[ $# -ge 2 ] || { sed -n '2,/^set /s/^# \?//p' "$0" >&2; exit 2; }
project=$(realpath "$1")
shift
kernel=${VM_KERNEL:-linux-image-amd64}
cache=$(realpath -m "${VM_CACHE:-${XDG_CACHE_HOME:-$HOME/.cache}/accord-vm}")
work=$(mktemp -d)
trap 'kill $(jobs -p) 2>/dev/null || true; rm -rf "$work"' EXIT
out=$(realpath -m "${VM_OUT:-$work/out}")
mkdir -p "$cache" "$out"

# -- the emulator and the kernel, once --------------------------------------------------------

download() { apt-get -qq download "$@" || exit 126; }

# Tests start several machines at once, and only one may fill the cache.
exec {cache_lock}< "$cache"
flock "$cache_lock"

tools=$cache/tools
if [ ! -d "$tools" ]; then
    mkdir "$work/debs"
    missing=$(apt-get install -s --no-install-recommends qemu-system-x86 | awk '/^Inst/ {print $2}') || exit 126
    (cd "$work/debs" && download busybox-static $missing)
    for deb in "$work"/debs/*.deb; do dpkg-deb -x "$deb" "$tools.new"; done
    mv "$tools.new" "$tools"
fi
busybox=$(find "$tools" -name busybox -type f -path '*bin/*' | head -1)

# Without vsock, the self-test's attack through it would prove nothing.
modules="virtio_ring virtio virtio_pci_legacy_dev virtio_pci_modern_dev virtio_pci
    netfs fscache 9pnet 9pnet_virtio 9p overlay vsock
    veth crc32c_generic libcrc32c nfnetlink nf_tables nf_defrag_ipv4 nf_defrag_ipv6 nf_tproxy_ipv4 nf_tproxy_ipv6
    nft_tproxy"
boot=$cache/$kernel-$(cksum <<< "$modules" | cut -d ' ' -f 1)
if [ ! -d "$boot" ]; then
    image=$(apt-cache depends "$kernel" | awk '/Depends: linux-image-/ && !n++ {print $2}') || exit 126
    mkdir -p "$work/kernel" "$boot.new/modules"
    (cd "$work/kernel" && download "${image:-$kernel}" && dpkg-deb -x ./*.deb .)
    # Unpacked here, because that is the longest part of an emulated start.
    python3 - "$work"/kernel/boot/vmlinuz-* "$boot.new/vmlinuz" <<'END'
import lzma, sys
image = open(sys.argv[1], "rb").read()
at = (image[0x1F1] + 1) * 512 + int.from_bytes(image[0x248:0x24C], "little")
if image.startswith(b"\xfd7zXZ", at):
    image = lzma.LZMADecompressor().decompress(image[at:])
open(sys.argv[2], "wb").write(image)
END
    number=10
    for name in $modules; do
        module=$(find "$work/kernel" -name "$name.ko" -o -name "$name.ko.xz")
        number=$((number + 1))
        [ -z "$module" ] || xz -dcf "$module" > "$boot.new/modules/$number-$name.ko"
    done
    rm -rf "$work/kernel"
    mv "$boot.new" "$boot"
fi

exec {cache_lock}<&-

# -- what the machine sees --------------------------------------------------------------------

shared=(/usr /etc "$project")
venv=$(realpath "$project/.venv")
for directory in "$venv" "$("$venv/bin/python" -c 'import sys; print(sys.base_prefix)')"; do
    case $directory/ in /usr/* | "$project"/*) ;; *) shared+=("$directory") ;; esac
done

initial=$work/initial
mkdir -p "$initial"/{bin,new,layers}
cp "$busybox" "$initial/bin/busybox"
cp -r "$boot/modules" "$initial"
printf '%s\n' "${shared[@]}" > "$initial/shared"

cat > "$initial/init" <<'END'
#!/bin/busybox sh
set -e
/bin/busybox --install -s /bin
for module in /modules/*; do insmod "$module"; done
nine=trans=virtio,version=9p2000.L,msize=512000
# Bubblewrap cannot leave the kernel's first file system, so the root is another.
mount -t tmpfs -o mode=755 root /new
mount -t tmpfs layers /layers
cd /new
mkdir -p proc sys dev run out home opt root var/lib var/log
mkdir -m 1777 tmp var/tmp
for name in bin sbin lib lib64; do ln -s usr/$name $name; done
ln -s /run var/run
number=0
while read -r directory; do
    layer=/layers/$number
    mkdir -p $layer/lower $layer/upper $layer/work "/new$directory"
    mount -t 9p -o $nine,ro,cache=loose shared$number $layer/lower
    mount -t overlay -o lowerdir=$layer/lower,upperdir=$layer/upper,workdir=$layer/work overlay "/new$directory"
    number=$((number + 1))
done < /shared
mount -t 9p -o $nine out out
mount -t proc proc proc
mount -t sysfs sysfs sys
mount -t cgroup2 -o nsdelegate,memory_recursiveprot cgroup2 sys/fs/cgroup
mount -t devtmpfs dev dev
mkdir dev/pts dev/shm
mount -t devpts -o ptmxmode=666 devpts dev/pts
mount -t tmpfs shm dev/shm
ln -s /proc/self/fd dev/fd
ln -s fd/0 dev/stdin
ln -s fd/1 dev/stdout
ln -s fd/2 dev/stderr
ip link set lo up
hostname guest
rm -f etc/hosts etc/hostname etc/fstab
echo '127.0.0.1 localhost guest' > etc/hosts
cp /bin/busybox /command .
rm -rf etc/systemd/system
mkdir etc/systemd/system
units='dbus.service systemd-logind.service systemd-user-sessions.service'
printf '%s\n' '[Unit]' "Wants=$units" "After=$units" '[Service]' 'ExecStart=/bin/bash /command' \
    > etc/systemd/system/command.service
exec switch_root /new /lib/systemd/systemd --unit=command.service
END
chmod +x "$initial/init"

cat > "$initial/command" <<END
export HOME=/root LANG=C.UTF-8 PATH=$(printf %q "$venv")/bin:/usr/local/bin:/usr/bin:/usr/sbin
export PYTHONPATH=$(printf %q "$project")/src
cd $(printf %q "$project")
stty -F /dev/ttyS1 raw
$(printf '%q ' "$@") < /dev/null > >(cat > /dev/ttyS1) 2>&1
echo \$? > /out/.status
sleep 0.3
/busybox poweroff -f
END
(cd "$initial" && find . | "$busybox" cpio -o -H newc 2>/dev/null) > "$work/initrd"

# -- the run ----------------------------------------------------------------------------------

options=(-virtfs "local,path=$out,mount_tag=out,security_model=none")
for number in "${!shared[@]}"; do
    options+=(-virtfs "local,path=${shared[number]},mount_tag=shared$number,security_model=none,readonly=on,multidevs=remap")
done
# The machine's clock counts instructions, so the tests' timeouts hold however slow the emulation is.
options+=(-icount shift=0)
for directory in {"$tools",}/usr/share/{qemu,seabios}; do options+=(-L "$directory"); done
rm -f "$out/.status"
ulimit -n "$(ulimit -Hn)"

TIMEFORMAT='The virtual machine took %0R s, with %0U s + %0S s of CPU time'
time PATH=$tools/usr/bin:$PATH QEMU_MODULE_DIR=$tools/usr/lib/x86_64-linux-gnu/qemu \
    LD_LIBRARY_PATH=$tools/usr/lib/x86_64-linux-gnu:$tools/lib/x86_64-linux-gnu \
    timeout --foreground "${VM_SECONDS:-1200}" qemu-system-x86_64 \
    -accel tcg -cpu Nehalem -smp 1 -m 3072 -nodefaults -nic none -display none -no-reboot \
    -kernel "$boot/vmlinuz" -initrd "$work/initrd" \
    -append "console=ttyS0 quiet panic=-1 mitigations=off cryptomgr.notests" \
    -serial "file:$out/console.log" -serial stdio "${options[@]}" < /dev/null || true

[ -s "$out/.status" ] || { tail -30 "$out/console.log" >&2 || true; exit 125; }
exit "$(cat "$out/.status")"
