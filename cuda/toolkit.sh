#!/usr/bin/env bash
# Downloads the CUDA headers, the stub driver library and nvcc on Debian or Ubuntu. The packages
# are unpacked in out/cuda (or $RINGO_CUDA); nothing is installed.
#
#   toolkit.sh       download, and print the environment for go build -tags cuda
#   toolkit.sh ptx   compile kernels/reduce.cu
#
# If CUDA is already installed, set CGO_CFLAGS and CGO_LDFLAGS instead.
set -euo pipefail
cd "$(dirname "$0")"
out=${RINGO_CUDA:-$PWD/../out/cuda}
root=$out/root

fetch() {
  [ -e "$out/complete" ] && return
  echo "cuda: fetching headers and compiler, 860 MB" >&2
  rm -rf "$out"
  mkdir -p "$out"/{sources,lists/partial,packages} "$root"
  # Use the system's package sources, switched to the component that contains CUDA.
  cp /etc/apt/sources.list "$out/sources/system.list" 2>/dev/null || true
  cp /etc/apt/sources.list.d/* "$out/sources/" 2>/dev/null || true
  local part="contrib non-free"
  ! grep -q '^ID=ubuntu' /etc/os-release || part=multiverse
  sed -i "s/^Components:.*/Components: $part/" "$out"/sources/*.sources 2>/dev/null || true
  sed -i -E "s/^(deb .*) main.*/\1 $part/" "$out"/sources/*.list 2>/dev/null || true
  local apt=(-qq -o Acquire::Retries=3 -o "Dir::Etc::SourceList=/dev/null"
    -o "Dir::Etc::SourceParts=$out/sources" -o "Dir::State::Lists=$out/lists")
  apt-get "${apt[@]}" update
  (cd "$out/packages" && apt-get "${apt[@]}" download nvidia-cuda-dev nvidia-cuda-toolkit 2>&1 | grep -v unsandboxed >&2 || true)
  local p
  for p in "$out"/packages/*.deb; do
    dpkg-deb --fsys-tarfile "$p" | tar -x -C "$root" --wildcards --exclude='*.a' './usr/include/*' \
      './usr/lib/x86_64-linux-gnu/stubs/*' './usr/bin/*' './usr/lib/nvidia-cuda-toolkit/*' 2>/dev/null || true
  done
  rm -rf "$out/packages" "$out/lists"
  [ -e "$root/usr/include/cuda.h" ] && [ -e "$root/usr/bin/ptxas" ] ||
    { echo "cuda: the packages lack cuda.h or ptxas" >&2; exit 1; }
  touch "$out/complete"
}

fetch
case ${1:-} in
ptx)
  tools=$root/usr/lib/nvidia-cuda-toolkit/bin
  PATH=$tools:$root/usr/bin:$PATH "$tools/nvcc" -ccbin /usr/bin/g++ -allow-unsupported-compiler \
    -ptx -arch=compute_60 -fmad=false --std=c++14 \
    -I"$root/usr/include" -o kernels/reduce.ptx kernels/reduce.cu
  # Drivers reject PTX versions newer than their own. The kernels need only PTX 7.0 (CUDA 11.0).
  sed -i 's/^\.version .*/.version 7.0/' kernels/reduce.ptx
  "$root/usr/bin/ptxas" -arch=sm_90 -o /dev/null kernels/reduce.ptx
  ;;
*)
  echo "export CGO_CFLAGS=-I$root/usr/include CGO_LDFLAGS=-L$root/usr/lib/x86_64-linux-gnu/stubs"
  ;;
esac
