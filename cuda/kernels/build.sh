#!/usr/bin/env bash
# Compiles reduce.cu to reduce.ptx. Run it with make generate-cuda, which installs the compiler.
set -euo pipefail
cd "$(dirname "$0")"
source ../../.ci/env
toolkit=$tools/nvcc12

"$toolkit/bin/nvcc" -allow-unsupported-compiler -Wno-deprecated-gpu-targets \
  -ptx -arch=compute_60 -fmad=false --std=c++14 -I"$toolkit/targets/x86_64-linux/include" -o reduce.ptx reduce.cu

# Drivers reject PTX versions newer than their own. The kernels need only PTX 7.0 (CUDA 11.0), apart from
# an optimization hint.
sed -i 's/^\.version .*/.version 7.0/; /\.pragma "used_bytes_mask/d' reduce.ptx
"$toolkit/bin/ptxas" -arch=sm_90 -o /dev/null reduce.ptx
