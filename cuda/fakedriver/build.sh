#!/usr/bin/env bash
# Builds the fake driver as DIR/libcuda.so.1, with the headers of CUDA 12 or 13 (the default). It needs
# g++, and downloads the headers unless make setup has done so.
#
#   build.sh DIR [VERSION]
set -euo pipefail
mkdir -p "$1"
dir=$(realpath "$1")
cd "$(dirname "$0")"
source ../../.ci/env
"$root/.ci/setup" cuda
toolkit=$tools/cuda${2:-13}/targets/x86_64-linux
compile() { g++ -std=c++17 -O1 -ffp-contract=off -fPIC -I. -I"$toolkit/include" "$@"; }

inputs=$(cat ./* ../abi.h ../kernels/reduce.ptx ../internal/ptx/main.go "$toolkit/include/cuda.h" | sha256sum)
[ -e "$dir/libcuda.so.1" ] && [ "$(cat "$dir/inputs" 2>/dev/null)" = "$inputs" ] && exit
rm -f "$dir/inputs"

compile -fsyntax-only abi_check.cpp
# The kernels do not depend on the version, so a second build in DIR reuses them.
kernels=$dir/kernels-$(cat ../kernels/reduce.ptx ptx.h ../internal/ptx/main.go | sha256sum | cut -c-16).o
if [ ! -e "$kernels" ]; then
  go run -buildvcs=false ../internal/ptx <../kernels/reduce.ptx >"$dir/kernels.cpp"
  compile -fwrapv -fno-strict-aliasing -c -o "$kernels" "$dir/kernels.cpp"
fi
compile -Wall -Werror -shared -Wl,-soname,libcuda.so.1 -o "$dir/libcuda.so.1" driver.cpp "$kernels" -lpthread
echo "$inputs" >"$dir/inputs"
