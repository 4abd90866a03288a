#!/usr/bin/env bash
# Runs a command in a small virtual machine with Soft-RoCE devices. Use it for correctness tests
# only: the machine is fully emulated, and a 64 KiB transfer takes a millisecond.
#
#   run.sh [--host N] [--limit SECONDS] [FILE ...] -- COMMAND
#
# Each FILE is copied to the guest's /bin, and its shared libraries are included. COMMAND is run
# by the shell. The exit status is that of COMMAND, or 124 after the time limit (default 600 s).
# Two guests started with --host 1 and --host 2 share two networks.
set -euo pipefail
here=$(cd "$(dirname "$0")" && pwd)
source "$here/../../.ci/env"
kernel=$tools/kernel
limit=600 host='' files=()
while [ $# -gt 0 ]; do
  case $1 in
  --host) host=$2; shift 2 ;;
  --limit) limit=$2; shift 2 ;;
  --) shift; break ;;
  *) files+=("$1"); shift ;;
  esac
done
job="$*"

# copy_modules DIR copies the kernel modules that the guest loads, and lists them in DIR/order.
copy_modules() {
  local names="crc32_generic ib_core ib_uverbs udp_tunnel ip6_udp_tunnel rdma_rxe dummy virtio_pci virtio_net sch_netem"
  names+=" sch_tbf veth bridge" # for emulated hosts
  local dir=$1 release m
  release=$(ls "$kernel/lib/modules")
  mkdir -p "$dir"
  for m in $names; do
    modprobe -d "$kernel" -S "$release" --show-depends "$m" 2>/dev/null | awk '$1 == "insmod" {print $2}'
  done | awk '!seen[$0]++' | while read -r m; do
    case $m in
    *.xz) xz -dc "$m" >"$dir/$(basename "$m" .xz)" ;;
    *) cp "$m" "$dir/" ;;
    esac
    basename "$m" .xz
  done >"$dir/order"
}

# pack builds the guest's initramfs.
pack() {
  local root=$1 f lib
  mkdir -p "$root"/{bin,lib,lib64,proc,sys,dev,tmp,etc,usr/lib}
  cp "$(command -v busybox)" "$root/bin/busybox"
  # Linking fails harmlessly for busybox itself.
  for f in $("$root/bin/busybox" --list); do ln -s busybox "$root/bin/$f" 2>/dev/null || true; done
  cp "$here/init" "$root/init"
  copy_modules "$root/modules"
  mkdir -p "$root/etc/libibverbs.d" "$root/usr/lib/x86_64-linux-gnu/libibverbs"
  cp /etc/libibverbs.d/rxe.driver "$root/etc/libibverbs.d/"
  cp /usr/lib/x86_64-linux-gnu/libibverbs/librxe-rdmav*.so "$root/usr/lib/x86_64-linux-gnu/libibverbs/"
  local programs=("$(command -v rdma)" "$(command -v ip)" "$(command -v tc)" "$(command -v ib_write_bw)" "${files[@]}")
  rm -f "$root/bin/ip" "$root/bin/tc"
  for f in "${programs[@]}"; do cp "$f" "$root/bin/"; done
  for f in "${programs[@]}" /usr/lib/x86_64-linux-gnu/libibverbs/librxe-rdmav*.so /usr/lib/x86_64-linux-gnu/libibverbs.so.1; do
    echo "$f"
    ldd "$f" 2>/dev/null | grep -o '/[^ ]*' || true
  done | grep '\.so' | sort -u | while read -r lib; do
    mkdir -p "$root/$(dirname "$lib")"
    cp -L "$lib" "$root/$lib"
  done
  for f in RINGO_TEST_{SEED,TIMED,EXHAUSTIVE}; do echo "export $f=${!f-}"; done >"$root/job"
  echo "$job" >>"$root/job"
  (cd "$root" && find . | cpio -o -H newc --quiet | gzip -1) >"$root.img"
}

need_setup guest "$kernel/vmlinuz"
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
pack "$work/root"
net=()
if [ -n "$host" ]; then
  for rail in 0 1; do
    port=$((${RINGO_GUEST_PORT:-7471} + rail))
    end=$([ "$host" = 1 ] && echo "listen=127.0.0.1:$port" || echo "connect=127.0.0.1:$port")
    # Wait for the first guest to listen; otherwise the second one boots without a network.
    [ "$host" = 1 ] || timeout "$limit" bash -c "until ss -Hltn 'sport = :$port' | grep -q .; do sleep 0.1; done" ||
      { echo "guest: no other guest on port $port within $limit s" >&2; exit 124; }
    net+=(-netdev "socket,id=n$rail,$end" -device "virtio-net-pci,netdev=n$rail,romfile=,mac=52:54:00:00:0$rail:0$host")
  done
else
  net=(-nic none)
fi
status=0
timeout "$limit" qemu-system-x86_64 -accel tcg,thread=multi -cpu max -m 3072 -smp 2 -nographic -no-reboot "${net[@]}" \
  -kernel "$kernel/vmlinuz" -initrd "$work/root.img" -append "console=ttyS0 quiet loglevel=1 panic=-1 ${host:+ringo.host=$host}" \
  </dev/null >"$work/log" 2>&1 || status=$?
tr -d '\r' <"$work/log" | sed 's/\x1b\[[0-9;?]*[a-zA-Z]//g; s/\x1bc//g' | tee "$work/output"
[ "$status" = 0 ] || { echo "guest: qemu failed or exceeded the limit of $limit s" >&2; exit "$status"; }
exit "$(sed -n 's/.*guest: status \([0-9]*\).*/\1/p' "$work/output" | tail -1 | grep . || echo 125)"
